//! Does parts of another node's verification; `assistant` is its side. All files have no name, so nothing
//! stays after the call, however that ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use prost::Message;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::{OwnedTask, blocking};
use tidegate_proto::v1::assist_request::Kind;
use tidegate_proto::v1::{AssistRequest, AssistResponse, AssistStart};
use tidegate_raft_store::State;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::look::look;
use super::messages::{Findings, Terms};
use super::pages::Digester;
use super::run::{Run, within_disk};
use super::spill::Copied;
use super::{Doing, SYSTEM, Verifier};
use crate::cluster::status;

/// How often it says what it does.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

type Requests = Streaming<AssistRequest>;

impl Verifier {
    /// The responses to `requests`. The work stops when they are dropped.
    pub(crate) fn assist(
        &self,
        requests: Requests,
    ) -> impl Stream<Item = Result<AssistResponse, Status>> + use<> {
        let (doing, (sender, results)) = (Arc::<Doing>::default(), mpsc::channel(1));
        let (verifier, shared) = (self.clone(), Arc::clone(&doing));
        let task = OwnedTask::spawn_on(&self.context.work, async move {
            let served = Box::pin(serve(&verifier, shared, requests, &sender));
            if let Err(error) = within_disk(&verifier.context, served).await {
                drop(sender.send(Err(error)).await);
            }
        });
        futures::stream::unfold((task, results, doing), |(task, mut results, doing)| async {
            let result = match tokio::time::timeout(PROGRESS_INTERVAL, results.recv()).await {
                Ok(result) => result?.map(Some).map_err(|error| status(&error)),
                Err(_) => Ok(None),
            };
            let (what, rows) = doing.all();
            let response = result.map(|result| AssistResponse { doing: what, rows, result });
            Some((response, (task, results, doing)))
        })
    }
}

async fn serve(
    verifier: &Verifier,
    doing: Arc<Doing>,
    mut requests: Requests,
    results: &mpsc::Sender<Result<Bytes>>,
) -> Result<()> {
    let Some(Kind::Start(start)) = next(&mut requests).await else { return Err(unexpected()) };
    let run = Arc::new(open(verifier, doing, start).await?);
    let (mut digester, mut entries) = (Digester::new(&run), Copied::new(run.work.clone()));
    let (export, sinks) = (&run.export.name, Vec::from_iter(run.targets.iter().map(|it| &it.name)));
    let mut rows = 0;
    while let Some(kind) = next(&mut requests).await {
        let result = match kind {
            Kind::Start(_) => return Err(unexpected()),
            Kind::Page(order) => {
                let digests = digester.read(decode(order)?).await?;
                if rows == 0 && digests.rows > 0 {
                    tracing::info!(export, "reads the source for another node's verification");
                }
                rows += digests.rows;
                digests.encode_to_vec()
            }
            Kind::Digests(part) => {
                entries = blocking(SYSTEM, move || entries.append(&part).map(|()| entries)).await?;
                continue;
            }
            Kind::Comparison(terms) => {
                let (terms, [sink]) = (decode::<Terms>(terms)?, sinks.as_slice()) else {
                    return Err(unexpected());
                };
                let runs = terms.runs.clone();
                let source = blocking(SYSTEM, move || entries.into_spill(runs)).await?;
                let findings = Findings::from(look(&run, 0, &terms, source).await?);
                tracing::info!(export, sink, "has compared a sink for another node's verification");
                drop(results.send(Ok(findings.encode_to_vec().into())).await);
                break;
            }
        };
        drop(results.send(Ok(result.into())).await);
    }
    Ok(())
}

/// Refuses unless its digests would be those of the caller.
async fn open(verifier: &Verifier, doing: Arc<Doing>, start: AssistStart) -> Result<Run> {
    let AssistStart { export_id, number, sinks, basis } = start;
    let is_known =
        |state: &State| state.verifying(export_id).filter(|it| it.number == number).map(drop);
    verifier.context.control.until(is_known).await?;
    let mut run =
        Run::open(verifier.context.clone(), export_id, verifier.root.clone(), doing).await?;
    if let Some((_, error)) = run.add_targets(sinks).await?.pop_first() {
        return Err(error);
    }
    if run.basis(&run.targets) != basis {
        let why = "it has another version, or finds other shards or columns";
        return Err(Error::new(ErrorKind::Config, why));
    }
    run.doing.begin("");
    Ok(run)
}

/// `None` once the caller has gone.
async fn next(requests: &mut Requests) -> Option<Kind> {
    requests.message().await.ok()??.kind
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| unexpected().because(error))
}

fn unexpected() -> Error {
    Error::new(ErrorKind::Config, "the request is not that of a verification")
}
