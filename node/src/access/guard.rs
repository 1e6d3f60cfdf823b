//! Checks each request before its service sees it.

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use tidegate_transport::Role;
use tonic::{Code, Status};

use crate::access::caller::{Caller, Proof};
use crate::access::rules::{Rule, is_limited, rule};
use crate::access::{Access, Peer};
use crate::clock;
use crate::secret::{PREFIX, hash};
use crate::telemetry;

/// Answers for a request that its caller may not make; others get a [`Caller`].
pub(crate) async fn guard(
    State(access): State<Access>,
    mut request: Request,
    next: Next,
) -> Response {
    let (uri, peer) = (request.uri().clone(), peer(&request).cloned());
    let authorization = request.headers().get(header::AUTHORIZATION).cloned();
    // A service that somebody forgot to list must not be open.
    let rule = rule(uri.path()).unwrap_or(Rule::Role(Role::Admin));
    let admitted = match peer {
        Ok(peer) => access.admit(peer, uri.path(), rule, authorization).await,
        Err(refusal) => Err(refusal),
    };
    match admitted {
        Ok(caller) => {
            if let Some(certificate) = caller.certificate().filter(|_| rule == Rule::NewNode) {
                request.extensions_mut().insert(certificate.clone());
            }
            request.extensions_mut().insert(caller);
            let answer = next.run(request).await;
            if is_too_large(&answer) {
                telemetry::refused_call("message size");
            }
            answer
        }
        Err(refusal) => {
            telemetry::refused_call(reason(refusal.code()));
            refuse(request.headers(), refusal)
        }
    }
}

/// For servers without grants: everybody with a certificate of a trusted authority may do
/// everything. Over plain text, everybody may.
pub(crate) async fn needs_certificate(request: Request, next: Next) -> Response {
    match peer(&request) {
        Ok(peer) if peer.is_encrypted && peer.certificate.is_none() => {
            let why = "this server needs to know who calls; use a client certificate: --tls FOLDER";
            refuse(request.headers(), Status::unauthenticated(why))
        }
        Ok(_) => next.run(request).await,
        Err(refusal) => refuse(request.headers(), refusal),
    }
}

impl Access {
    async fn admit(
        &self,
        peer: Peer,
        path: &str,
        rule: Rule,
        authorization: Option<HeaderValue>,
    ) -> Result<Caller, Status> {
        // Where nobody needs a credential, a wrong one does no harm.
        let authorization = authorization.filter(|_| rule != Rule::Anyone);
        let token = authorization.as_ref().map(|header| token(&peer, header)).transpose()?;
        let caller = match token.flatten() {
            Some(token) => self.log_in(peer.address, token).await?,
            None => {
                if peer.certificate.is_none() && matches!(rule, Rule::Role(_) | Rule::Feed) {
                    self.anonymous().note(peer.address, path, clock::now_ms());
                }
                let proof = peer.certificate.map_or(Proof::None, Proof::Certificate);
                Caller { access: self.clone(), address: peer.address, proof }
            }
        };
        caller.check(rule).inspect_err(|refusal| {
            if refusal.code() == Code::PermissionDenied {
                self.record_denial(&caller, path);
            }
        })?;
        if is_limited(path, rule) {
            self.take_call(caller.identity(), peer.is_encrypted)?;
        }
        Ok(caller)
    }

    /// The caller with this token. A wrong one counts against its address, whatever it calls.
    async fn log_in(&self, address: IpAddr, token: &str) -> Result<Caller, Status> {
        let hash = hash(token.as_bytes());
        if !self.logins().may_try(address, &hash) {
            return Err(Status::resource_exhausted(format!(
                "too many wrong tokens came from {address}; correct yours, and wait a minute"
            )));
        }
        let proof = match &self.0.issuer {
            Some(issuer) if !token.starts_with(PREFIX) => {
                issuer.verify(token).await.map(|subject| Proof::Jwt(Arc::new(subject)))
            }
            _ => Ok(Proof::Token(hash.clone())),
        };
        let caller = proof.map(|proof| Caller { access: self.clone(), address, proof });
        let is_right = caller.as_ref().is_ok_and(Caller::is_authentic);
        // Until access is required, a wrong token is as good as none.
        if is_right || self.control().read(tidegate_raft_store::State::is_access_required) {
            self.logins().note(address, hash, is_right);
        }
        caller
    }
}

fn peer(request: &Request) -> Result<&Peer, Status> {
    let extensions = request.extensions();
    let peer = extensions.get::<Peer>();
    let peer = peer.or_else(|| extensions.get::<ConnectInfo<Peer>>().map(|info| &info.0));
    peer.ok_or_else(|| Status::internal("the caller's connection is unknown"))
}

/// The token in the header `authorization`. Over plain text, one that is not ours is `None`: proxies
/// and scrapers send theirs to everybody.
fn token<'a>(peer: &Peer, authorization: &'a HeaderValue) -> Result<Option<&'a str>, Status> {
    let text = authorization.to_str().ok();
    if !peer.is_encrypted {
        if !text.is_some_and(|text| text.contains(PREFIX)) {
            return Ok(None);
        }
        return Err(Status::unauthenticated(
            "a token must not be sent without encryption: others may have read it. Revoke it, \
             and use https://",
        ));
    }
    let token = text
        .and_then(|text| text.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) = token.ok_or_else(|| {
        Status::unauthenticated("the header `authorization` must be: Bearer TOKEN")
    })?;
    Ok(Some(token.trim()))
}

/// Whether a message was refused because of its size, before or after decompression.
fn is_too_large(answer: &Response) -> bool {
    // Only errors have the header; what tonic writes tells these from those of services.
    let status = answer.headers().get(Status::GRPC_STATUS);
    status.is_some_and(|code| code != "0")
        && Status::from_header_map(answer.headers()).is_some_and(|status| {
            let words = ["message length too large", "exceeded while decompressing"];
            words.iter().any(|words| status.message().contains(words))
        })
}

/// As metrics name it.
fn reason(code: Code) -> &'static str {
    if code == Code::Unauthenticated {
        "credential"
    } else if code == Code::ResourceExhausted {
        "limit"
    } else {
        "permission"
    }
}

/// As a gRPC status, or as a page for other callers.
fn refuse(headers: &HeaderMap, refusal: Status) -> Response {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    if kind.is_some_and(|kind| kind.starts_with(b"application/grpc")) {
        let (parts, ()) = refusal.into_http::<()>().into_parts();
        return Response::from_parts(parts, Body::empty());
    }
    let code = if refusal.code() == Code::Unauthenticated {
        StatusCode::UNAUTHORIZED
    } else if refusal.code() == Code::PermissionDenied {
        StatusCode::FORBIDDEN
    } else if refusal.code() == Code::ResourceExhausted {
        StatusCode::TOO_MANY_REQUESTS
    } else if refusal.code() == Code::Unavailable {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    (code, format!("{}\n", refusal.message())).into_response()
}
