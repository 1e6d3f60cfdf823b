//! A proxy in front of a server that misbehaves on demand.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::flaws::{Flaw, Flaws, HEAD_BYTES_MAX, serve_through};
use super::gate::Gate;
use crate::Outcome;

const BUSY: &[u8] =
    b"HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nRetry-After: 1\r\nConnection: close\r\n\r\n";
const DENIED: &[u8] = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// What the proxy does to connections. A change of it closes those that are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    /// Forwards everything.
    Normal,
    /// Answers 503 and does nothing.
    Busy,
    /// Forwards requests, but hangs up instead of answering: the caller cannot know whether they
    /// were done.
    Mute,
    /// Answers 403 and does nothing.
    Denied,
    /// Accepts requests and never answers.
    Silent,
    /// Hangs up at once.
    Gone,
    /// Makes single requests fail as a [`Flaw`] says, drawn from this seed.
    Flawed(u64),
    /// Forwards everything, through its [`Gate`].
    Gated,
}

/// A TCP proxy that speaks as much HTTP as it needs to refuse requests.
#[derive(Debug)]
pub struct Proxy {
    mode: watch::Sender<ProxyMode>,
    done: Arc<Done>,
    task: JoinHandle<()>,
}

/// What it has done to requests so far.
#[derive(Debug, Default)]
struct Done {
    failed: AtomicU64,
    flaws: Flaws,
    gate: Gate,
}

impl Proxy {
    /// Forwards from `listen` to `upstream`.
    pub async fn start(listen: SocketAddr, upstream: SocketAddr) -> Outcome<Self> {
        let listener = TcpListener::bind(listen).await?;
        let (mode, modes) = watch::channel(ProxyMode::Normal);
        let done = Arc::new(Done::default());
        let task = tokio::spawn(listen_on(listener, upstream, modes, Arc::clone(&done)));
        Ok(Self { mode, done, task })
    }

    /// Changes what it does from now on.
    pub fn set(&self, mode: ProxyMode) {
        self.mode.send_replace(mode);
    }

    /// The gate that can hold requests to create something, while the proxy is
    /// [`ProxyMode::Gated`].
    #[must_use]
    pub fn gate(&self) -> &Gate {
        &self.done.gate
    }

    /// How many requests it has refused or not answered so far.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.done.failed.load(Ordering::Relaxed)
    }

    /// How many requests each flaw has hit so far.
    #[must_use]
    pub fn flaws(&self) -> [(Flaw, u64); Flaw::ALL.len()] {
        self.done.flaws.counts()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn listen_on(
    listener: TcpListener,
    upstream: SocketAddr,
    modes: watch::Receiver<ProxyMode>,
    done: Arc<Done>,
) {
    loop {
        if let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client, upstream, modes.clone(), Arc::clone(&done)));
        }
    }
}

/// Serves one connection, until it ends or the mode changes.
async fn serve(
    mut client: TcpStream,
    upstream: SocketAddr,
    mut modes: watch::Receiver<ProxyMode>,
    counts: Arc<Done>,
) {
    let mode = *modes.borrow_and_update();
    let work = async {
        let done = match mode {
            ProxyMode::Normal => forward(&mut client, upstream).await,
            ProxyMode::Busy => answer(BUSY, &mut client, &counts.failed).await,
            ProxyMode::Denied => answer(DENIED, &mut client, &counts.failed).await,
            ProxyMode::Silent => {
                tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
            }
            ProxyMode::Gone => Ok(()),
            ProxyMode::Mute => mute(&mut client, upstream, &counts.failed).await,
            ProxyMode::Gated => serve_through(&counts.gate, &mut client, upstream).await,
            ProxyMode::Flawed(seed) => counts.flaws.serve(&mut client, upstream, seed).await,
        };
        // Either side hung up. The other notices when this ends.
        drop(done);
    };
    tokio::select! {
        () = work => {}
        // An error means that the proxy is gone.
        _ = modes.changed() => {}
    }
}

async fn forward(client: &mut TcpStream, upstream: SocketAddr) -> std::io::Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    copy_bidirectional(client, &mut server).await.map(drop)
}

async fn answer(text: &[u8], client: &mut TcpStream, failed: &AtomicU64) -> std::io::Result<()> {
    let mut head = Vec::new();
    while head.len() < HEAD_BYTES_MAX && !head.windows(4).any(|end| end == b"\r\n\r\n") {
        if client.read_buf(&mut head).await? == 0 {
            return Ok(());
        }
    }
    failed.fetch_add(1, Ordering::Relaxed);
    client.write_all(text).await?;
    client.shutdown().await
}

async fn mute(
    client: &mut TcpStream,
    upstream: SocketAddr,
    failed: &AtomicU64,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(upstream).await?;
    let (mut asks, _) = client.split();
    let (mut answers, mut requests) = server.split();
    let mut first = [0];
    tokio::select! {
        ended = tokio::io::copy(&mut asks, &mut requests) => ended.map(drop),
        // The server has done it, or refuses it, but the client gets no answer.
        answered = answers.read(&mut first) => {
            failed.fetch_add(1, Ordering::Relaxed);
            answered.map(drop)
        }
    }
}
