//! Calls to any path of a node, with any credential.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tidegate_tests::certificates::Certificates;
use tidegate_transport::{Connector, Files, Plain, Tls};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

const PATIENCE: Duration = Duration::from_secs(20);

/// What a caller shows.
pub(crate) struct Credential {
    tls: PathBuf,
    token: String,
}

impl Credential {
    /// The certificate in the folder `tls`.
    pub(crate) fn certificate(tls: PathBuf) -> Self {
        Self { tls, token: String::new() }
    }

    /// With an empty `token`, the caller shows nothing.
    pub(crate) fn token(certificates: &Certificates, token: String) -> Self {
        Self { tls: certificates.folder().join("ca.crt"), token }
    }

    /// Calls a gRPC method over a new connection.
    pub(crate) async fn call<M: prost::Message + 'static>(
        &self,
        address: &str,
        path: &str,
        message: M,
    ) -> Result<(), Status> {
        let tls = Arc::new(Tls::open(Files::at(&self.tls).unwrap()).unwrap());
        let endpoint = Endpoint::from_shared(format!("https://{address}")).unwrap();
        let connector = Connector::new(Some(tls), Plain::ByScheme);
        let mut client = Grpc::new(endpoint.connect_with_connector_lazy(connector));
        let mut request = Request::new(message);
        if !self.token.is_empty() {
            let token = format!("Bearer {}", self.token).parse().unwrap();
            request.metadata_mut().insert("authorization", token);
        }
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::try_from(path).unwrap();
        let codec = ProstCodec::<M, ()>::default();
        let answer = timeout(PATIENCE, client.server_streaming(request, path, codec));
        answer.await.expect("it answers or refuses").map(drop)
    }

    /// The status of `GET`, or 0 without an answer, and the page.
    pub(crate) fn get(&self, address: &str, path: &str) -> (u32, String) {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--write-out", "%{stderr}%{http_code}"]);
        if self.tls.is_dir() {
            let file = |name| self.tls.join(name);
            curl.arg("--cacert").arg(file("ca.crt")).arg("--cert").arg(file("tls.crt"));
            curl.arg("--key").arg(file("tls.key"));
        } else {
            curl.arg("--cacert").arg(&self.tls);
        }
        if !self.token.is_empty() {
            curl.args(["--header", &format!("Authorization: Bearer {}", self.token)]);
        }
        let output = curl.arg(format!("https://{address}{path}")).output().unwrap();
        let status = String::from_utf8(output.stderr).unwrap().parse().unwrap();
        (status, String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Whether the caller was refused, not what it asked for.
pub(crate) fn is_refusal(status: &Status) -> bool {
    // A message that lacks the cluster's id is refused by the service, after its caller was let in.
    let is_denied =
        status.code() == Code::PermissionDenied && !status.message().contains("belongs to cluster");
    is_denied
        || status.code() == Code::Unauthenticated
        || status.message().contains("names no node")
}
