//! What one caller may do.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt as _, Stream, StreamExt as _};
use tidegate_proto::v1::{Actor, CallerKind, Grant, Role as GrantedRole};
use tidegate_raft_store::State;
use tidegate_transport::{Certificate, Role};
use tonic::{Code, Status};

use crate::access::issuer::{self, Subject};
use crate::access::rules::Rule;
use crate::access::{Access, Presented};
use crate::clock;

/// Who calls, and how that is proven. Found in the extensions of each request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(super) access: Access,
    pub(super) address: IpAddr,
    pub(super) proof: Proof,
}

/// If a caller has given several, the token decides.
#[derive(Clone, Debug)]
pub(super) enum Proof {
    None,
    Certificate(Arc<Presented>),
    /// The hash of a token.
    Token(Bytes),
    Jwt(Arc<Subject>),
}

/// Tells callers apart.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum Identity {
    Address(IpAddr),
    Certificate(String),
    Token(Bytes),
    Jwt(String),
}

/// What the replicated state says of a caller now.
#[derive(Debug, PartialEq, Eq)]
enum Rights {
    /// Nobody needs access yet.
    Everything,
    /// It is a node of this cluster.
    Node,
    /// A role, and the exports whose feeds it may read.
    Granted(Option<Role>, Vec<String>),
}

impl Caller {
    pub(super) fn identity(&self) -> Identity {
        match &self.proof {
            Proof::None => Identity::Address(self.address),
            Proof::Certificate(presented) => {
                Identity::Certificate(presented.certificate.name.clone())
            }
            Proof::Token(hash) => Identity::Token(hash.clone()),
            Proof::Jwt(subject) => Identity::Jwt(subject.name.clone()),
        }
    }

    /// Its certificate, unless a token decides.
    pub(super) fn certificate(&self) -> Option<&Certificate> {
        let Proof::Certificate(presented) = &self.proof else { return None };
        Some(&presented.certificate)
    }

    /// Whether the credential is one that the cluster accepts now, whatever it allows.
    pub(super) fn is_authentic(&self) -> bool {
        let granted = self.access.control().read(|state| self.granted(state));
        !granted.is_err_and(|why| why.code() == Code::Unauthenticated)
    }

    /// Fails unless the caller may make a call with this rule now.
    pub(super) fn check(&self, rule: Rule) -> Result<(), Status> {
        let control = self.access.control();
        match rule {
            Rule::Anyone => Ok(()),
            Rule::Node | Rule::Consensus | Rule::NewNode if !control.is_encrypted() => Ok(()),
            Rule::Node | Rule::Consensus | Rule::NewNode => self.check_node(rule),
            Rule::Feed => control.read(|state| self.rights(state).map(drop)),
            Rule::Role(needed) => control.read(|state| self.check_role(state, needed)),
        }
    }

    /// Fails unless the caller may read the feed of `export` now.
    pub(crate) fn check_feed(&self, export: &str) -> Result<(), Status> {
        self.access.control().read(|state| match self.rights(state)? {
            Rights::Everything | Rights::Node | Rights::Granted(Some(Role::Admin), _) => Ok(()),
            Rights::Granted(_, exports) if exports.iter().any(|it| it == export) => Ok(()),
            Rights::Granted(..) => Err(Status::permission_denied(format!(
                "{} may not read the feed of {export:?}; an admin can allow it: {}",
                self.name(state),
                self.how_to_grant(&format!("--export {export}"))
            ))),
        })
    }

    /// Whether the caller has proven to be an admin, even if nobody needs access yet.
    pub(crate) fn is_proven_admin(&self) -> bool {
        self.access.control().read(|state| {
            let granted = self.granted(state);
            matches!(granted, Ok(Rights::Node | Rights::Granted(Some(Role::Admin), _)))
        })
    }

    /// Whether the caller may do everything.
    pub(crate) fn is_admin(&self) -> bool {
        self.check(Rule::Role(Role::Admin)).is_ok()
    }

    /// Whether the caller may manage exports.
    pub(crate) fn is_operator(&self) -> bool {
        self.check(Rule::Role(Role::Operator)).is_ok()
    }

    /// As the audit trail names the caller. An unknown token proves nothing.
    pub(crate) fn actor(&self) -> Actor {
        self.access.control().read(|state| {
            let proven = match &self.proof {
                Proof::None => None,
                Proof::Certificate(presented) => {
                    Some((CallerKind::Certificate, presented.certificate.name.clone(), 0))
                }
                Proof::Token(hash) => {
                    let grant = state.grant_with_secret(CallerKind::Token, hash);
                    grant.map(|grant| (CallerKind::Token, grant.name.clone(), grant.id))
                }
                Proof::Jwt(subject) => Some((CallerKind::Jwt, subject.name.clone(), 0)),
            };
            let role = match self.granted(state) {
                Ok(Rights::Granted(Some(Role::Viewer), _)) => GrantedRole::Viewer,
                Ok(Rights::Granted(Some(Role::Operator), _)) => GrantedRole::Operator,
                Ok(Rights::Granted(Some(Role::Admin), _)) => GrantedRole::Admin,
                _ => GrantedRole::Unspecified,
            };
            let (kind, name, token) = proven.unwrap_or_default();
            let address = self.address.to_string();
            Actor { kind: kind.into(), name, address, token, role: role.into() }
        })
    }

    /// Completes once the caller may no longer read the feed of `export`, or, without one, is no
    /// longer a node. To be used with [`ended_by`].
    pub(crate) async fn lost(self, export: Option<String>) -> Status {
        let mut topology = self.access.control().topology();
        loop {
            let now = match &export {
                Some(export) => self.check_feed(export),
                None => self.check(Rule::Node),
            };
            if let Err(refusal) = now {
                return refusal;
            }
            let expires = self.expires_in();
            let changed = tokio::time::timeout(expires, topology.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return std::future::pending().await;
            }
        }
    }

    fn check_role(&self, state: &State, needed: Role) -> Result<(), Status> {
        match self.rights(state)? {
            Rights::Everything | Rights::Node => Ok(()),
            Rights::Granted(Some(role), _) if role >= needed => Ok(()),
            Rights::Granted(..) => Err(Status::permission_denied(format!(
                "this needs the role {needed}, which {} does not have; an admin can give it: {}",
                self.name(state),
                self.how_to_grant(&format!("--role {needed}"))
            ))),
        }
    }

    fn check_node(&self, rule: Rule) -> Result<(), Status> {
        let Some(certificate) = self.certificate().filter(|it| it.serves) else {
            return Err(Status::permission_denied("only nodes of this cluster may call this"));
        };
        let control = self.access.control();
        if rule == Rule::NewNode
            || control.read(|state| is_node(state, certificate))
            || (rule == Rule::Consensus && control.is_joining_or_leaving(certificate))
        {
            return Ok(());
        }
        // A node that has just joined may be unknown here for a moment, so it tries again.
        Err(Status::unavailable(format!(
            "the certificate {:?} names no node of this cluster",
            certificate.name
        )))
    }

    fn rights(&self, state: &State) -> Result<Rights, Status> {
        let control = self.access.control();
        if control.tls().is_some() && !control.is_current(state) {
            // The state may be from before access was required, or before this caller got it.
            let unknown = || {
                Status::unavailable(
                    "this node has just started and does not know yet who may call; try again",
                )
            };
            let granted = self.granted(state).ok();
            return granted
                .filter(|it| *it != Rights::Granted(None, Vec::new()))
                .ok_or_else(unknown);
        }
        if state.is_access_required() { self.granted(state) } else { Ok(Rights::Everything) }
    }

    fn granted(&self, state: &State) -> Result<Rights, Status> {
        match &self.proof {
            Proof::None => Err(Status::unauthenticated(
                "this cluster needs to know who calls; use a client certificate (--tls FOLDER) or \
                 a token (TIDEGATE_TOKEN)",
            )),
            Proof::Certificate(presented) if is_node(state, &presented.certificate) => {
                Ok(Rights::Node)
            }
            Proof::Certificate(presented) => {
                let name = &presented.certificate.name;
                let grant = state.grant_of(CallerKind::Certificate, name);
                of_grant(grant, presented.role, || format!("the certificate {name:?}"))
            }
            Proof::Jwt(subject) if clock::has_ended(subject.expires_ms) => Err(issuer::expired()),
            Proof::Jwt(subject) => {
                let grant = state.grant_of(CallerKind::Jwt, &subject.name);
                of_grant(grant, None, || format!("JWTs of {:?}", subject.name))
            }
            Proof::Token(hash) => {
                let known = state.grant_with_secret(CallerKind::Token, hash);
                let grant = known.ok_or_else(|| {
                    Status::unauthenticated(
                        "the token is unknown; it was revoked, or belongs to another cluster",
                    )
                })?;
                if clock::has_ended(grant.expires_ms) {
                    let name = &grant.name;
                    return Err(Status::unauthenticated(format!(
                        "the token {name:?} has expired; ask an admin for another"
                    )));
                }
                Ok(Rights::Granted(role_of(grant), grant.exports.clone()))
            }
        }
    }

    /// How long the caller's token is valid; at most an hour, after which this is asked again.
    fn expires_in(&self) -> Duration {
        const HOUR_MS: i64 = 3_600_000;
        let expires = match &self.proof {
            Proof::None | Proof::Certificate(_) => 0,
            Proof::Token(hash) => self.access.control().read(|state| {
                let grant = state.grant_with_secret(CallerKind::Token, hash);
                grant.map_or(0, |grant| grant.expires_ms)
            }),
            Proof::Jwt(subject) => subject.expires_ms,
        };
        let left = if expires == 0 { HOUR_MS } else { expires - clock::now_ms() };
        Duration::from_millis(left.clamp(1, HOUR_MS).unsigned_abs())
    }

    /// As named in errors.
    fn name(&self, state: &State) -> String {
        match &self.proof {
            Proof::None => format!("the caller from {}", self.address),
            Proof::Certificate(presented) => {
                format!("the certificate {:?}", presented.certificate.name)
            }
            Proof::Token(hash) => {
                let token = state.grant_with_secret(CallerKind::Token, hash);
                format!("the token {:?}", token.map_or("", |token| &token.name))
            }
            Proof::Jwt(subject) => format!("the JWT of {:?}", subject.name),
        }
    }

    fn how_to_grant(&self, right: &str) -> String {
        match &self.proof {
            Proof::Certificate(presented) => {
                format!("tidegate access grant {} {right}", presented.certificate.name)
            }
            Proof::Jwt(subject) => format!("tidegate access grant --jwt {} {right}", subject.name),
            Proof::None | Proof::Token(_) => format!("tidegate token create NAME {right}"),
        }
    }
}

fn is_node(state: &State, certificate: &Certificate) -> bool {
    state.nodes().any(|node| certificate.is_node(&node.name))
}

/// What a caller may do, whose credential names a `role` or none.
fn of_grant(
    grant: Option<&Grant>,
    role: Option<Role>,
    caller: impl Fn() -> String,
) -> Result<Rights, Status> {
    match grant {
        Some(grant) if grant.revoked => {
            let why = format!("the access of {} was revoked", caller());
            Err(Status::permission_denied(why))
        }
        Some(grant) => Ok(Rights::Granted(role_of(grant).or(role), grant.exports.clone())),
        None => Ok(Rights::Granted(role, Vec::new())),
    }
}

fn role_of(grant: &Grant) -> Option<Role> {
    match grant.role() {
        GrantedRole::Unspecified => None,
        GrantedRole::Viewer => Some(Role::Viewer),
        GrantedRole::Operator => Some(Role::Operator),
        GrantedRole::Admin => Some(Role::Admin),
    }
}

/// Forwards `stream` until `lost` completes, then its error, which ends the stream.
pub(crate) fn ended_by<T>(
    stream: impl Stream<Item = Result<T, Status>>,
    lost: impl Future<Output = Status> + Send + 'static,
) -> impl Stream<Item = Result<T, Status>> {
    let lost = lost.boxed().shared();
    let error = lost.clone();
    let end = async move { error.now_or_never().map(Err) };
    stream.take_until(lost).chain(futures::stream::once(end).filter_map(std::future::ready))
}
