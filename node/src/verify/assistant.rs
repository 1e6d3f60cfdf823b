//! Has another node do parts of this node's verification; `assist` is its side.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::assist_request::Kind;
use tidegate_proto::v1::{AssistRequest, AssistResponse, AssistStart, Node, NodeState};
use tidegate_raft_store::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::SYSTEM;
use super::look::Look;
use super::messages::{Digests, Findings, PageOrder, Terms};
use super::run::{Run, Target};
use super::scan::Scanned;
use super::spread::Job;
use crate::cluster::explain;

const WHAT: &str = "share a verification with the node";

/// One call to another node, which stops when this is dropped. After any error, the caller does the part itself.
pub(super) struct Assistant {
    run: Arc<Run>,
    node: Node,
    requests: mpsc::Sender<AssistRequest>,
    responses: Streaming<AssistResponse>,
}

pub(super) fn log_failure(run: &Run, node: &Node, error: &Error) {
    let (export, node) = (&run.export.name, &node.name);
    tracing::info!(export, node, error = %error, "a verification goes on without a node");
}

impl Assistant {
    /// For these of the run's targets.
    pub(super) async fn open(run: &Arc<Run>, node: &Node, targets: &[Target]) -> Result<Self> {
        let start = Kind::Start(AssistStart {
            export_id: run.export.id,
            number: run.export.verification.as_ref().map_or(0, |it| it.number),
            sinks: targets.iter().map(|it| it.name.clone()).collect(),
            basis: run.basis(targets),
        });
        let (requests, receiver) = mpsc::channel(1);
        drop(requests.send(AssistRequest { kind: Some(start) }).await);
        let mut client = run.context.control.peers().verifications(&node.address)?;
        let call = async {
            let called = client.assist(ReceiverStream::new(receiver)).await;
            called.map_err(|status| explain(&node.address, WHAT, &status))
        };
        let responses = while_up(run, node, call).await?.into_inner();
        Ok(Self { run: Arc::clone(run), node: node.clone(), requests, responses })
    }

    pub(super) async fn read(&mut self, order: &PageOrder) -> Result<Digests> {
        let (run, node) = (Arc::clone(&self.run), self.node.clone());
        while_up(&run, &node, self.ask(Kind::Page(order.encode_to_vec().into()))).await
    }

    /// Has `node` take this look.
    pub(super) async fn look(
        run: &Arc<Run>,
        node: &Node,
        scanned: &Arc<Scanned>,
        (target, terms): &Job,
    ) -> Result<Look> {
        let mut assistant = Self::open(run, node, &run.targets[*target..=*target]).await?;
        let look = async {
            let runs = assistant.send_entries(scanned, *target, terms).await?;
            let terms = Terms { runs, ..terms.clone() }.encode_to_vec();
            let findings: Findings = assistant.ask(Kind::Comparison(terms.into())).await?;
            Ok(Look::from(findings))
        };
        while_up(run, node, look).await
    }

    /// Sends those that `terms` need, and returns where their runs end. Stops early if the node does, whose
    /// response then says why.
    async fn send_entries(
        &self,
        scanned: &Arc<Scanned>,
        target: usize,
        terms: &Terms,
    ) -> Result<Vec<u64>> {
        let (run, scanned, ids) = (Arc::clone(&self.run), Arc::clone(scanned), terms.ids());
        let needed = move || match (scanned.spill(&run, target)?, ids) {
            (all, None) => Ok(all),
            (mut all, Some(ids)) => all.narrowed(&ids, &run.work),
        };
        let spill = Arc::new(blocking(SYSTEM, needed).await?);
        for range in spill.parts() {
            let spill = Arc::clone(&spill);
            let part = blocking(SYSTEM, move || spill.part(range)).await?;
            if !self.send(Kind::Digests(Bytes::from(part))).await {
                break;
            }
        }
        Ok(spill.ends().to_vec())
    }

    /// False if the call has ended.
    async fn send(&self, kind: Kind) -> bool {
        self.requests.send(AssistRequest { kind: Some(kind) }).await.is_ok()
    }

    async fn ask<R: Message + Default>(&mut self, kind: Kind) -> Result<R> {
        self.send(kind).await;
        loop {
            let response = self.responses.message().await;
            let response = response.map_err(|status| explain(&self.node.address, WHAT, &status))?;
            let AssistResponse { doing, rows, result } =
                response.ok_or_else(|| gone(&self.node))?;
            self.run.doing.relay(&self.node.name, doing, rows);
            if let Some(result) = result {
                let damaged = Error::new(ErrorKind::Corrupt, "the node's answer does not decode");
                return R::decode(result).map_err(|error| damaged.because(error));
            }
        }
    }
}

impl Drop for Assistant {
    fn drop(&mut self) {
        self.run.doing.relay(&self.node.name, String::new(), 0);
    }
}

/// A node that has lost the leader may still answer this one, and wait forever.
async fn while_up<T>(run: &Run, node: &Node, call: impl Future<Output = Result<T>>) -> Result<T> {
    let is_down = |state: &State| {
        state.node(node.id).is_none_or(|it| it.state() != NodeState::Up).then_some(())
    };
    tokio::select! {
        outcome = call => outcome,
        down = run.context.control.until(is_down) => down.and_then(|()| Err(gone(node))),
    }
}

fn gone(node: &Node) -> Error {
    Error::new(ErrorKind::Unavailable, format!("node {} has stopped", node.name))
}
