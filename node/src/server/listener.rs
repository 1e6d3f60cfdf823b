//! Accepts connections, encrypted ones and others at the same port.
//!
//! A caller has [`Limits::handshake_s`] to begin, and its handshake does not hold up others.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tidegate_connectors::kit::OwnedTask;
use tidegate_transport::{Protocol, Stream, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::access::{Peer, Presented};
use crate::config::Limits;
use crate::server::connection::{Connection, Deadline, ENCRYPT};
use crate::server::slots::{Slot, Slots};
use crate::telemetry;

/// Connections that are ready before the server takes them.
const READY_MAX: usize = 64;
/// How often to check whether plain text is still accepted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait if the system gives no more connections.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The most bytes that are encrypted for one write to a socket. With the 64 KiB of rustls, a batch takes
/// several.
const WRITE_BYTES: usize = 256 << 10;
/// The first byte of every TLS connection: the type of a handshake record (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Which connections a listener accepts. By default, all that are not encrypted.
#[derive(Clone, Default)]
pub struct Encryption {
    /// Accepts encrypted connections with this certificate.
    pub tls: Option<Arc<Tls>>,
    /// Returns whether others are refused. Those that are open then end within a second.
    pub is_required: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encryption").field("tls", &self.tls.is_some()).finish_non_exhaustive()
    }
}

impl Encryption {
    fn is_required(&self) -> bool {
        self.is_required.as_ref().is_some_and(|is_required| is_required())
    }
}

/// The connections to one address, once they may be served.
#[derive(Debug)]
pub(super) struct Incoming {
    ready: mpsc::Receiver<Connection>,
    address: SocketAddr,
    _accepting: OwnedTask<()>,
}

/// What each new connection needs.
#[derive(Clone)]
struct Door {
    encryption: Encryption,
    protocol: Protocol,
    /// Only encrypted connections are accepted.
    encrypted_only: Arc<AtomicBool>,
    ready: mpsc::Sender<Connection>,
    patience: Duration,
}

impl Incoming {
    /// Accepts as many connections at a time as `limits` allow, and closes further ones.
    pub(super) fn new(
        listener: TcpListener,
        protocol: Protocol,
        encryption: Encryption,
        limits: &Limits,
    ) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(READY_MAX);
        let encrypted_only = Arc::new(AtomicBool::new(encryption.is_required()));
        let patience = Duration::from_secs(limits.handshake_s);
        let door = Door { encryption, protocol, encrypted_only, ready: sender, patience };
        let accepting = OwnedTask::spawn(accept(listener, door, Slots::new(limits)));
        Ok(Self { ready, address, _accepting: accepting })
    }
}

async fn accept(listener: TcpListener, door: Door, slots: Slots) {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = checks.tick() => {
                door.encrypted_only.store(door.encryption.is_required(), Ordering::Relaxed);
                continue;
            }
        };
        match accepted {
            Ok((stream, from)) => match slots.take(from.ip().to_canonical()) {
                Some(slot) => drop(tokio::spawn(door.clone().admit(stream, slot))),
                None => telemetry::refused_connection("limit"),
            },
            Err(error) => {
                tracing::warn!(error = %error, "could not accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Door {
    /// Passes the connection on once it may be served. Ends it if it may not.
    async fn admit(self, stream: TcpStream, slot: Slot) {
        match timeout(self.patience, self.meet(stream, slot.address)).await {
            Ok(Ok(Some((stream, peer)))) => {
                let encrypted_only = Arc::clone(&self.encrypted_only);
                let deadline = Some(Deadline::new(self.protocol, self.patience));
                let connection = Connection { stream, peer, encrypted_only, deadline, _slot: slot };
                // Fails if the server has stopped.
                drop(self.ready.send(connection).await);
            }
            Ok(Ok(None)) => {}
            Ok(Err(error)) => {
                telemetry::refused_connection("handshake");
                tracing::debug!(from = %slot.address, error = %error, "a connection failed");
            }
            Err(_) => telemetry::refused_connection("silent"),
        }
    }

    /// `None` if the other side has left, or was told to encrypt.
    async fn meet(&self, stream: TcpStream, address: IpAddr) -> io::Result<Option<(Stream, Peer)>> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Ok(None);
        }
        if first[0] != TLS_HANDSHAKE {
            if self.encrypted_only.load(Ordering::Relaxed) {
                telemetry::refused_connection("plain text");
                ask_to_encrypt(stream, self.protocol).await?;
                return Ok(None);
            }
            let peer = Peer { address, is_encrypted: false, certificate: None };
            return Ok(Some((Stream::Plain(stream), peer)));
        }
        let tls = self.encryption.tls.as_ref();
        let config = tls.and_then(|tls| Some((tls, tls.server(self.protocol)?)));
        let Some((tls, config)) = config else {
            return Err(io::Error::other("this listener has no certificate"));
        };
        let mut stream = TlsAcceptor::from(config).accept(stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
        let chain = stream.get_ref().1.peer_certificates();
        let presented = chain.map(|chain| tls.clients().read(chain)).transpose();
        let presented = presented.map_err(io::Error::other)?;
        let certificate =
            presented.map(|(certificate, role)| Arc::new(Presented { certificate, role }));
        let peer = Peer { address, is_encrypted: true, certificate };
        Ok(Some((Stream::Encrypted(Box::new(stream.into())), peer)))
    }
}

/// Tells a caller that spoke plain text to encrypt, in its protocol, and ends the connection.
async fn ask_to_encrypt(mut stream: TcpStream, protocol: Protocol) -> io::Result<()> {
    let answer = match protocol {
        Protocol::Http => format!(
            "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n\
                 Content-Length: {}\r\n\r\n{ENCRYPT}\n",
            ENCRYPT.len() + 1
        )
        .into_bytes(),
        Protocol::Grpc => goaway(ENCRYPT),
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing with unread bytes would reset the connection, and the answer might be lost.
    let mut rest = [0; 1024];
    while stream.read(&mut rest).await? > 0 {}
    Ok(())
}

/// The frames with which an HTTP/2 server ends a connection for `reason` (RFC 9113, 6.5 and 6.8).
fn goaway(reason: &str) -> Vec<u8> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: u8 = 7;
    const INADEQUATE_SECURITY: u32 = 0xc;
    let length = u8::try_from(8 + reason.len()).expect("the reason is short");
    let head = [0, 0, length, GOAWAY, 0, 0, 0, 0, 0];
    let last_stream = [0; 4];
    let code = INADEQUATE_SECURITY.to_be_bytes();
    [&SETTINGS[..], &head, &last_stream, &code, reason.as_bytes()].concat()
}

impl futures::Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.ready.poll_recv(cx).map(|connection| connection.map(Ok))
    }
}

impl axum::serve::Listener for Incoming {
    type Io = Connection;
    type Addr = Peer;

    async fn accept(&mut self) -> (Connection, Peer) {
        match self.ready.recv().await {
            Some(connection) => {
                let peer = connection.peer.clone();
                (connection, peer)
            }
            // The task that accepts ends only with this.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<Peer> {
        let address = self.address.ip();
        Ok(Peer { address, is_encrypted: false, certificate: None })
    }
}
