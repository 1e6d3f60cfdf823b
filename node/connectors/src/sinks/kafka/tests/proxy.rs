//! A proxy that stops a request of Kafka's protocol, and lets a test decide what becomes of it.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::kit::OwnedTask;

/// The requests of a transactional producer, with their numbers in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Produce = 0,
    InitProducerId = 22,
    AddPartitions = 24,
    EndTransaction = 26,
}

/// A request that has not reached the broker. Dropping it breaks its connection.
pub(super) struct Held {
    pub(super) bytes: Vec<u8>,
    resume: oneshot::Sender<()>,
}

impl Held {
    pub(super) fn resume(self) {
        self.resume.send(()).unwrap();
    }
}

/// What to hold, after how many of its kind, and for whom.
type Traps = Arc<Mutex<VecDeque<(Request, u32, oneshot::Sender<Held>)>>>;

pub(super) struct Proxy {
    broker: String,
    traps: Traps,
    _accepting: OwnedTask<()>,
}

impl Proxy {
    pub(super) async fn start(address: &str, broker: String) -> Self {
        let (listener, traps) = (TcpListener::bind(address).await.unwrap(), Traps::default());
        let (upstream, shared) = (broker.clone(), Arc::clone(&traps));
        let _accepting = OwnedTask::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, upstream.clone(), Arc::clone(&shared)));
            }
        });
        Self { broker, traps, _accepting }
    }

    /// Holds a request of this kind after `skipped` others.
    pub(super) fn hold(&self, request: Request, skipped: u32) -> oneshot::Receiver<Held> {
        let (sender, held) = oneshot::channel();
        self.traps.lock().unwrap().push_back((request, skipped, sender));
        held
    }

    /// Has the broker carry out `request`; its answer is lost.
    pub(super) async fn deliver(&self, request: &[u8]) {
        let mut broker = TcpStream::connect(&self.broker).await.unwrap();
        broker.write_all(request).await.unwrap();
        receive(&mut broker).await.unwrap();
    }
}

async fn forward(mut client: TcpStream, broker: String, traps: Traps) -> io::Result<()> {
    let mut broker = TcpStream::connect(broker).await?;
    client.set_nodelay(true)?;
    loop {
        let bytes = receive(&mut client).await?;
        if let Some(test) = sprung(&traps, bytes[5]) {
            let (resume, resumed) = oneshot::channel();
            drop(test.send(Held { bytes: bytes.clone(), resume }));
            resumed.await.map_err(io::Error::other)?;
        }
        broker.write_all(&bytes).await?;
        client.write_all(&receive(&mut broker).await?).await?;
    }
}

fn sprung(traps: &Traps, kind: u8) -> Option<oneshot::Sender<Held>> {
    let mut traps = traps.lock().unwrap();
    let (_, skipped, _) = traps.front_mut().filter(|(request, ..)| *request as u8 == kind)?;
    if *skipped > 0 {
        *skipped -= 1;
        return None;
    }
    traps.pop_front().map(|(.., test)| test)
}

/// The next message, with its size before it.
pub(super) async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let size = stream.read_u32().await?;
    let mut bytes = size.to_be_bytes().to_vec();
    bytes.resize(4 + size as usize, 0);
    stream.read_exact(&mut bytes[4..]).await?;
    Ok(bytes)
}
