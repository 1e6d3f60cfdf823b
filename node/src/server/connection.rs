//! A connection from a caller, which ends if the caller does not use it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tidegate_transport::{Protocol, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::transport::server::Connected;

use crate::access::Peer;
use crate::server::slots::Slot;
use crate::telemetry;

/// What a caller is told who speaks plain text.
pub(super) const ENCRYPT: &str = "this endpoint accepts only encrypted connections: use https://";
/// What an HTTP/2 client sends first (RFC 9113, 3.4).
const PREFACE_BYTES: usize = 24;

/// A connection that may be served.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: Stream,
    pub(super) peer: Peer,
    /// Once set, a connection of plain text ends.
    pub(super) encrypted_only: Arc<AtomicBool>,
    /// `None` once the pings of HTTP/2 watch the caller, which they do only after its preface.
    pub(super) deadline: Option<Deadline>,
    pub(super) _slot: Slot,
}

/// When a caller must have sent its request, or taken more of the answer.
#[derive(Debug)]
pub(super) struct Deadline {
    protocol: Protocol,
    patience: Duration,
    timer: Pin<Box<Sleep>>,
    read_bytes: usize,
}

impl Deadline {
    pub(super) fn new(protocol: Protocol, patience: Duration) -> Self {
        Self { protocol, patience, timer: Box::pin(sleep(patience)), read_bytes: 0 }
    }
}

impl Connection {
    /// `polled`, or an error if it waits beyond the deadline.
    fn in_time<T>(
        &mut self,
        polled: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        let Some(deadline) = self.deadline.as_mut().filter(|_| polled.is_pending()) else {
            return polled;
        };
        ready!(deadline.timer.as_mut().poll(cx));
        telemetry::refused_connection("silent");
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if matches!(this.stream, Stream::Plain(_)) && this.encrypted_only.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, ENCRYPT)));
        }
        let before = into.filled().len();
        let polled = Pin::new(&mut this.stream).poll_read(cx, into);
        this.deadline.take_if(|deadline| {
            deadline.read_bytes += into.filled().len() - before;
            deadline.protocol == Protocol::Grpc && deadline.read_bytes >= PREFACE_BYTES
        });
        this.in_time(polled, cx)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        if let Some(deadline) = self.deadline.as_mut().filter(|_| polled.is_ready()) {
            deadline.timer.as_mut().reset(Instant::now() + deadline.patience);
        }
        self.in_time(polled, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.in_time(polled, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.in_time(polled, cx)
    }
}
