//! The node's listeners: gRPC, and HTTP for metrics and health.

pub(crate) mod batches;
mod connection;
mod http;
mod listener;
mod slots;

use std::net::SocketAddr;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::DESCRIPTORS;
use tidegate_transport::Protocol;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::access::{Access, guard, needs_certificate};
use crate::cluster::{FRAME_BYTES, WINDOW_BYTES};
use crate::config::Limits;
use crate::server::listener::Incoming;

pub use self::http::{Readiness, serve_http, serve_pages};
pub use self::listener::Encryption;

/// Who may connect to a listener, and what for.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// Which connections are accepted.
    pub encryption: Encryption,
    /// Decides about each request. Without it, callers over encrypted connections need a
    /// certificate, and may then do everything.
    pub access: Option<Access>,
    /// How much callers may ask for at the same time.
    pub limits: Limits,
}

impl Security {
    fn protect(&self, routes: axum::Router) -> axum::Router {
        match &self.access {
            Some(access) => {
                routes.layer(axum::middleware::from_fn_with_state(access.clone(), guard))
            }
            None => routes.layer(axum::middleware::from_fn(needs_certificate)),
        }
    }
}

/// Binds `address`; an error names it as the setting `what`.
pub async fn bind(what: &str, address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        let why = format!(
            "cannot listen on {what} = {address}; is another node running there? choose another \
             address"
        );
        Error::new(ErrorKind::Config, why).because(error)
    })
}

/// As [`serve`], over plain text and for everybody.
pub async fn serve_grpc(
    listener: TcpListener,
    services: Routes,
    limits: &Limits,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let security = Security { limits: limits.clone(), ..Security::default() };
    serve(listener, services, &security, stop).await
}

/// Serves gRPC `services`, with reflection, until `stop` completes.
pub async fn serve(
    listener: TcpListener,
    services: Routes,
    security: &Security,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| Error::new(ErrorKind::Corrupt, "serve reflection").because(error))?;
    let routes = services.add_service(reflection).into_axum_router();
    let (encryption, limits) = (security.encryption.clone(), &security.limits);
    let incoming = Incoming::new(listener, Protocol::Grpc, encryption, limits)
        .map_err(|error| Error::new(ErrorKind::Unavailable, "accept connections").because(error))?;
    Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * 2)
        .max_frame_size(FRAME_BYTES)
        .max_concurrent_streams(limits.streams_per_connection)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .add_routes(Routes::from(security.protect(routes)))
        .serve_with_incoming_shutdown(incoming, stop)
        .await
        .map_err(|error| Error::new(ErrorKind::Unavailable, "serve gRPC").because(error))
}
