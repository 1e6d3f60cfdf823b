//! Connections to other nodes, opened when first used.

use std::collections::HashMap;
use std::error::Error as _;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::admin_client::AdminClient;
use tidegate_proto::v1::exchange_client::ExchangeClient;
use tidegate_proto::v1::raft_client::RaftClient;
use tidegate_proto::v1::verifications_client::VerificationsClient;
use tidegate_transport::{Connector, Plain, Tls};
use tonic::transport::{Channel, Endpoint};

/// Bytes in flight per HTTP/2 stream until the receiver has consumed some.
pub(crate) const WINDOW_BYTES: u32 = 8 << 20;
/// Bytes in flight per connection: the maximum, as all fetches from a node share one. Each
/// is bounded by its own credit. With a bound on their sum, fetches whose receiver has
/// stalled would finally block all others.
const CONNECTION_BYTES: u32 = (1 << 31) - 1;
/// Bytes per HTTP/2 frame: fits a batch, which would otherwise travel in pieces of 16 KiB.
pub(crate) const FRAME_BYTES: u32 = 1 << 20;
const CONNECT_WAIT: Duration = Duration::from_secs(2);

/// The node's connections to its peers. A broken connection is reopened on its next use.
///
/// Each peer has one connection for consensus and one for changes: a heartbeat must not
/// queue behind megabytes of changes.
pub struct Peers {
    message_bytes: usize,
    tls: Option<Arc<Tls>>,
    speaks_plain: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    channels: Mutex<HashMap<(Purpose, String), Channel>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Purpose {
    Control,
    Changes,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

impl Peers {
    /// For connections that are not encrypted. Opens none yet. Messages over `message_bytes` are
    /// refused.
    #[must_use]
    pub fn new(message_bytes: usize) -> Self {
        Self::secured(message_bytes, None, |_| true)
    }

    /// With `tls`, connections are encrypted, except to addresses for which `speaks_plain` returns
    /// true and which do not accept encrypted ones.
    pub(super) fn secured(
        message_bytes: usize,
        tls: Option<Arc<Tls>>,
        speaks_plain: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        let speaks_plain = Arc::new(speaks_plain);
        Self { message_bytes, tls, speaks_plain, channels: Mutex::default() }
    }

    /// A client for consensus, joins, proposals and heartbeats.
    pub fn raft(&self, address: &str) -> Result<RaftClient<Channel>> {
        let channel = self.channel(Purpose::Control, address)?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(self.message_bytes)
            .max_encoding_message_size(self.message_bytes))
    }

    /// A client for what operators may ask.
    pub(crate) fn admin(&self, address: &str) -> Result<AdminClient<Channel>> {
        self.channel(Purpose::Control, address).map(AdminClient::new)
    }

    /// A client for verifications, whose repairs and digests are as large as changes.
    pub(crate) fn verifications(&self, address: &str) -> Result<VerificationsClient<Channel>> {
        let channel = self.channel(Purpose::Changes, address)?;
        Ok(VerificationsClient::new(channel).max_decoding_message_size(self.message_bytes))
    }

    /// A client for batches.
    pub fn exchange(&self, address: &str) -> Result<ExchangeClient<Channel>> {
        let channel = self.channel(Purpose::Changes, address)?;
        Ok(ExchangeClient::new(channel).max_decoding_message_size(self.message_bytes))
    }

    fn channel(&self, purpose: Purpose, address: &str) -> Result<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(&(purpose, address.to_owned())) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
            let why = format!("\"{address}\" is not the address of a node; write host:port");
            Error::new(ErrorKind::Config, why).because(error)
        })?;
        let (speaks_plain, peer) = (Arc::clone(&self.speaks_plain), address.to_owned());
        let plain = Plain::While(Arc::new(move || speaks_plain(&peer)));
        let connector = Connector::new(self.tls.clone(), plain);
        let channel = endpoint
            .connect_timeout(CONNECT_WAIT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_BYTES)
            .max_frame_size(FRAME_BYTES)
            .connect_with_connector_lazy(connector);
        channels.insert((purpose, address.to_owned()), channel.clone());
        Ok(channel)
    }
}

/// Turns a failed call to another node into an error.
///
/// Its kind is `Unavailable` only if the peer has done nothing; after a broken connection,
/// the outcome is `Unknown`.
pub(crate) fn explain(address: &str, what: &str, status: &tonic::Status) -> Error {
    use tonic::Code;
    let kind = match status.code() {
        Code::Unavailable if is_broken_connection(status) => ErrorKind::Unknown,
        Code::Unavailable | Code::ResourceExhausted => ErrorKind::Unavailable,
        Code::InvalidArgument | Code::Unimplemented | Code::PermissionDenied => ErrorKind::Config,
        Code::Aborted => ErrorKind::Fenced,
        Code::DataLoss => ErrorKind::Corrupt,
        Code::OutOfRange => ErrorKind::Gone,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::Internal
        | Code::Unauthenticated => ErrorKind::Unknown,
    };
    Error::new(kind, format!("{what} at {address}: {}", status.message()))
}

/// Whether the connection broke during the call, which may have arrived. A status sent by the
/// peer has no source.
fn is_broken_connection(status: &tonic::Status) -> bool {
    let mut source = status.source();
    let sent_by_peer = source.is_none();
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return false;
        }
        source = error.source();
    }
    !sent_by_peer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(status: &tonic::Status) -> ErrorKind {
        explain("a:1", "ask", status).kind()
    }

    #[test]
    fn a_broken_connection_leaves_the_outcome_unknown() {
        let answer = tonic::Status::unavailable("no leader");
        assert_eq!(kind(&answer), ErrorKind::Unavailable, "the peer has answered");
        let refused = tonic::ConnectError("refused".into());
        let status = tonic::Status::from_error(Box::new(refused));
        assert_eq!(kind(&status), ErrorKind::Unavailable, "the call was never sent");
        let mut broken = tonic::Status::unavailable("keep-alive timed out");
        broken.set_source(Arc::new(std::io::Error::other("timed out")));
        assert_eq!(kind(&broken), ErrorKind::Unknown);
    }
}
