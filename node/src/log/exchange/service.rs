//! Serving batches to other nodes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use tidegate_connectors::error::Error;
use tidegate_proto::v1::exchange_server::Exchange;
use tidegate_proto::v1::{
    CopyOpen, CopyStart, FetchOpen, FetchRequest, FetchResponse, IndexPage, ShardId, fetch_request,
};
use tidegate_proto::{Epoch, Sequence};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::access::{Caller, ended_by};
use crate::cluster::Control;
use crate::cluster::status;
use crate::log::exchange::copy::{Extent, meet};
use crate::log::exchange::fetch::Fetched;
use crate::log::exchange::local::{
    CopySender, Credit, LocalFetch, MissingRows, Outbound, not_held,
};
use crate::log::exchange::pack::Packer;
use crate::log::exchange::pages;
use crate::log::spool::Spool;

/// Responses waiting for the transport.
const RESPONSES_MAX: usize = 2;
/// How long batches for a receiver in another region are gathered into one message: this saves
/// packets and compresses better. Short compared with the latency between regions.
const GATHER: Duration = Duration::from_millis(20);
/// Messages of at least this size are followed by the next at once: the receiver is behind.
const GATHER_BYTES: i128 = 64 << 10;

/// The `Exchange` service of one node.
#[derive(Clone, Debug)]
pub struct ExchangeService {
    spool: Arc<Spool>,
    control: Control,
}

impl ExchangeService {
    /// Serves the logs in `spool`.
    #[must_use]
    pub fn new(spool: Arc<Spool>, control: Control) -> Self {
        Self { spool, control }
    }

    fn shard_of(&self, open: &FetchOpen) -> Result<ShardId, Status> {
        if open.cluster_id != self.control.identity().cluster_id {
            return Err(Status::permission_denied("the caller belongs to another cluster"));
        }
        open.shard.ok_or_else(|| Status::invalid_argument("`open` must name a shard"))
    }

    fn open_copy(
        &self,
        open: &FetchOpen,
        copy: &CopyOpen,
    ) -> Result<(CopySender, CopyStart), Status> {
        let (shard, epoch) = (self.shard_of(open)?, Epoch(open.epoch));
        let log = self.spool.log(shard).filter(|log| log.owned_under(epoch));
        let log = log.ok_or_else(|| status(&not_held(shard, epoch)))?;
        let start = meet(&Extent::of(log.head()), open, copy).map_err(|error| status(&error))?;
        let sender = CopySender::open(log, epoch, copy, Sequence(start.keep), open.credit_bytes);
        let sender = sender.map_err(|error| status(&error))?;
        Ok((sender.with_missing(missing_rows(copy, &start)), start))
    }

    fn open(&self, open: &FetchOpen) -> Result<LocalFetch, Status> {
        let shard = self.shard_of(open)?;
        let (epoch, after) = (Epoch(open.epoch), Sequence(open.after));
        let memory = self.spool.memory().sinks.account();
        let credit = Credit { bytes: open.credit_bytes, memory };
        LocalFetch::open(&self.spool, shard, epoch, after, credit).map_err(|error| status(&error))
    }
}

#[async_trait]
impl Exchange for ExchangeService {
    type FetchStream = Pin<Box<dyn Stream<Item = Result<FetchResponse, Status>> + Send>>;

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.kind);
        let Some(fetch_request::Kind::Open(open)) = first else {
            return Err(Status::invalid_argument("a fetch must start with `open`"));
        };
        let (responses, stream) = mpsc::channel(RESPONSES_MAX);
        let outbound: Box<dyn Outbound> = match &open.copy {
            Some(copy) => {
                let (sender, start) = self.open_copy(&open, copy)?;
                let first = FetchResponse { start: Some(start), ..FetchResponse::default() };
                responses.try_send(Ok(first)).map_err(|_| Status::internal("the fetch ended"))?;
                Box::new(sender)
            }
            None => Box::new(self.open(&open)?),
        };
        let packer = open.packed.then(Packer::new).transpose().map_err(|error| status(&error))?;
        let (credit, not_before) = (i128::from(open.credit_bytes), Instant::now());
        let connection = Connection { packer, credit, not_before, responses };
        tokio::spawn(async move {
            let responses = connection.responses.clone();
            if let Err(error) = connection.run(outbound, requests).await {
                // Fails only if the receiver has disconnected.
                drop(responses.send(Err(status(&error))).await);
            }
        });
        let stream = ReceiverStream::new(stream);
        // A node that is removed from the cluster gets nothing more.
        Ok(Response::new(match caller {
            Some(caller) => Box::pin(ended_by(stream, caller.lost(None))),
            None => Box::pin(stream),
        }))
    }
}

/// The rows that a copy's key index lacks, by what it sent when it opened its fetch.
fn missing_rows(copy: &CopyOpen, start: &CopyStart) -> MissingRows {
    match &copy.index {
        // It receives all batches from the first on.
        Some(_) if start.keep == 0 => MissingRows::Nothing,
        Some(_) if start.anew => MissingRows::After(Bytes::new()),
        Some(index) if !index.whole => MissingRows::After(index.after.clone()),
        Some(index) if !index.unknown.is_empty() => MissingRows::Keys(index.unknown.clone()),
        Some(_) | None => MissingRows::Nothing,
    }
}

/// The connection to the receiver of one fetch.
struct Connection {
    /// Set if the receiver is in another region.
    packer: Option<Packer>,
    /// Bytes that may still be sent; negative after a message that was larger.
    credit: i128,
    /// When the next message may be sent.
    not_before: Instant,
    responses: mpsc::Sender<Result<FetchResponse, Status>>,
}

impl Connection {
    /// Sends until either side ends the fetch; batches only while there is credit.
    async fn run(
        mut self,
        mut outbound: Box<dyn Outbound>,
        mut requests: Streaming<FetchRequest>,
    ) -> Result<(), Error> {
        loop {
            tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => match request.kind {
                        Some(fetch_request::Kind::CreditBytes(bytes)) => {
                            self.credit += i128::from(bytes);
                        }
                        Some(fetch_request::Kind::Acknowledged(upto)) => {
                            outbound.acked(Sequence(upto));
                        }
                        Some(fetch_request::Kind::Indexed(_)) => outbound.indexed(),
                        Some(fetch_request::Kind::Open(_)) | None => {}
                    },
                    Ok(None) | Err(_) => return Ok(()),
                },
                fetched = next_after(&mut *outbound, self.not_before, self.credit > 0) => {
                    if !self.send(&fetched?).await? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Returns false if the receiver has disconnected.
    async fn send(&mut self, fetched: &Fetched) -> Result<bool, Error> {
        let index = fetched.index.as_ref().map(pages::pack).transpose()?;
        let rows = index.as_ref().map_or(0, |page| page.rows.len() as i128);
        let bytes = bytes_of(fetched) + rows;
        self.credit -= bytes;
        if self.packer.is_some() && bytes < GATHER_BYTES {
            self.not_before = Instant::now() + GATHER;
        }
        for response in self.responses_of(fetched, index)? {
            if self.responses.send(Ok(response)).await.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// At least one response; the last one contains the index rows.
    fn responses_of(
        &mut self,
        fetched: &Fetched,
        index: Option<IndexPage>,
    ) -> Result<Vec<FetchResponse>, Error> {
        let stable = fetched.stable.0;
        let packer = self.packer.as_mut().filter(|_| !fetched.frames.is_empty());
        let mut responses = match packer {
            Some(packer) => {
                let of = |packed| FetchResponse {
                    packed: Some(packed),
                    stable,
                    ..FetchResponse::default()
                };
                packer.pack(&fetched.frames)?.into_iter().map(of).collect()
            }
            None => {
                let frames = fetched.frames.iter().map(|frame| frame.bytes().clone()).collect();
                vec![FetchResponse { frames, stable, ..FetchResponse::default() }]
            }
        };
        if let Some(last) = responses.last_mut() {
            last.index = index;
        }
        Ok(responses)
    }
}

/// What to send next, but not before `not_before`.
async fn next_after(
    outbound: &mut dyn Outbound,
    not_before: Instant,
    room: bool,
) -> Result<Fetched, Error> {
    if not_before > Instant::now() {
        sleep_until(not_before).await;
    }
    outbound.next(room).await
}

fn bytes_of(fetched: &Fetched) -> i128 {
    fetched.frames.iter().map(|frame| frame.bytes().len() as i128).sum()
}
