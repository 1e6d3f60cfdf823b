//! The `Verifications` service.

use std::time::Duration;

use futures::stream::{BoxStream, StreamExt as _};
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::verifications_server::Verifications;
use tidegate_proto::v1::{
    AskReaderRequest, AskReaderResponse, AssistRequest, AssistResponse, CancelVerificationRequest,
    Export, GetVerificationRequest, GetVerificationResponse, ListDifferencesRequest,
    ListDifferencesResponse, Node, NodeState, StartVerificationRequest, Verification, VerifyEnd,
    VerifyOrder, command,
};
use tidegate_raft_store::State;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::access::Caller;
use crate::api::admin::names;
use crate::api::admin::propose::{act, applied, open};
use crate::cluster::status;
use crate::verify::{Verifier, readers, report, schedule};

/// The longest wait for another node's keys.
const WAIT: Duration = Duration::from_secs(5);
/// The longest wait for another node's progress, without which the answer is still of use.
const PROGRESS_WAIT: Duration = Duration::from_secs(1);

type Answer<T> = Result<Response<T>, Status>;

#[derive(Clone, Debug)]
pub(crate) struct VerificationsService(pub(crate) Verifier);

#[async_trait]
impl Verifications for VerificationsService {
    type AssistStream = BoxStream<'static, Result<AssistResponse, Status>>;

    async fn start_verification(
        &self,
        request: Request<StartVerificationRequest>,
    ) -> Answer<Verification> {
        let ((actor, request), control) = (open(request), &self.0.context.control);
        let (export, _) = self.export(&request.export)?;
        let order = checked(request.order.unwrap_or_default(), &export)?;
        let last = export.verification.clone().unwrap_or_default();
        if last.ended_ms == 0 && last.order.as_ref() == Some(&order) {
            return Ok(Response::new(last));
        }
        let start = control.read(|state| schedule::start(state, &export, order));
        act(control, actor, start.ok_or_else(|| Status::unavailable("no node is up"))?).await?;
        self.applied(export.id, |it| it.number > last.number).await
    }

    async fn get_verification(
        &self,
        request: Request<GetVerificationRequest>,
    ) -> Answer<GetVerificationResponse> {
        let request = request.into_inner();
        let (export, node) = self.export(&request.export)?;
        let (doing, rows) = match &export.verification {
            Some(last) if last.ended_ms == 0 => self.progress(&export, &node, request.here).await,
            Some(_) | None => Default::default(),
        };
        let (verification, node) = (export.verification, node.name);
        Ok(Response::new(GetVerificationResponse { verification, node, doing, rows }))
    }

    async fn list_differences(
        &self,
        request: Request<ListDifferencesRequest>,
    ) -> Answer<ListDifferencesResponse> {
        let caller = request.extensions().get::<Caller>().cloned();
        let (request, control) = (request.into_inner(), &self.0.context.control);
        caller.map(|it| it.check_feed(&request.export)).transpose()?;
        let (export, node) = self.export(&request.export)?;
        if export.verification.is_none_or(|it| it.number != request.number) {
            return Err(Status::failed_precondition(
                "only the keys of the last verification are kept",
            ));
        }
        if request.here || node.id == control.node().0 {
            let folder = self.0.folder(export.id, request.number);
            let read = blocking("the disk", move || report::read(&folder, request.skip));
            let differences = read.await.map_err(|error| status(&error))?;
            return Ok(Response::new(ListDifferencesResponse { differences }));
        }
        let silent = || Status::failed_precondition("the node that has the keys does not answer");
        let mut client = control.peers().verifications(&node.address).map_err(|_| silent())?;
        let asked = client.list_differences(ListDifferencesRequest { here: true, ..request });
        timeout(WAIT, asked).await.map_err(|_| silent())?
    }

    async fn cancel_verification(
        &self,
        request: Request<CancelVerificationRequest>,
    ) -> Answer<Verification> {
        let (actor, request) = open(request);
        let (export, _) = self.export(&request.export)?;
        let running = export.verification.filter(|it| it.ended_ms == 0);
        let none =
            || Status::not_found(format!("export \"{}\" is not being verified", export.name));
        let (export_id, number) = (export.id, running.ok_or_else(none)?.number);
        let end = VerifyEnd {
            export_id,
            number,
            error: "it was canceled".to_owned(),
            ..VerifyEnd::default()
        };
        act(&self.0.context.control, actor, command::Kind::VerifyEnd(end)).await?;
        self.applied(export_id, |it| it.number > number || it.ended_ms != 0).await
    }

    async fn ask_reader(&self, request: Request<AskReaderRequest>) -> Answer<AskReaderResponse> {
        let answer = readers::answer(&self.0.context, request.into_inner()).await;
        Ok(Response::new(AskReaderResponse { sequence: answer.map_err(|error| status(&error))? }))
    }

    async fn assist(
        &self,
        request: Request<Streaming<AssistRequest>>,
    ) -> Answer<Self::AssistStream> {
        Ok(Response::new(self.0.assist(request.into_inner()).boxed()))
    }
}

impl VerificationsService {
    /// With the node of its last verification, which is empty if there is none.
    fn export(&self, name: &str) -> Result<(Export, Node), Status> {
        self.0.context.control.read(|state| {
            let export = names::export(state, name)?;
            let node = export.verification.as_ref().and_then(|it| state.node(it.node));
            Ok((export.clone(), node.cloned().unwrap_or_default()))
        })
    }

    /// The export's verification, once this node knows that a command has made it so.
    async fn applied(
        &self,
        export_id: u64,
        is_so: impl Fn(&Verification) -> bool + Sync,
    ) -> Answer<Verification> {
        let find = |state: &State| state.export(export_id)?.verification.clone().filter(&is_so);
        applied(&self.0.context.control, find).await.map(Response::new)
    }

    async fn progress(&self, export: &Export, node: &Node, here: bool) -> (String, u64) {
        let control = &self.0.context.control;
        if here || node.id == control.node().0 {
            return self.0.progress(export.id);
        }
        let asked = async {
            let is_up = node.state() == NodeState::Up;
            let mut client = control.peers().verifications(&node.address).ok().filter(|_| is_up)?;
            let request = GetVerificationRequest { export: export.name.clone(), here: true };
            client.get_verification(request).await.ok().map(Response::into_inner)
        };
        let answer = timeout(PROGRESS_WAIT, asked).await.ok().flatten();
        answer
            .map_or_else(|| (format!("waits for node {}", node.name), 0), |it| (it.doing, it.rows))
    }
}

/// In one form for orders that mean the same.
fn checked(mut order: VerifyOrder, export: &Export) -> Result<VerifyOrder, Status> {
    let name = &export.name;
    if export.sinks.is_empty() {
        return Err(Status::invalid_argument(format!("export \"{name}\" has no sink to verify")));
    }
    names::sinks(export, &order.sinks)?;
    (order.scope, order.rewind) = (names::scope(order.scope)?, 0);
    order.sinks.sort();
    order.sinks.dedup();
    Ok(order)
}
