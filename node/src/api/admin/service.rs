//! The `Admin` service.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::v1::admin_server::Admin;
use tidegate_proto::v1::{
    AccessRequire, Actor, ApplyRequest, ApplyResponse, CancelSnapshotRequest,
    CancelSnapshotResponse, CordonNodeRequest, CordonNodeResponse, CreateTokenRequest,
    CreateTokenResponse, DeleteExportRequest, DeleteExportResponse, DoctorRequest, DoctorResponse,
    ExportDelete, ExportSetRate, ExportSetState, FinishUpgrade, FinishUpgradeRequest,
    FinishUpgradeResponse, GrantAccessRequest, GrantAccessResponse, InviteNodeRequest,
    InviteNodeResponse, ListAccessRequest, ListAccessResponse, ListAuditRequest, ListAuditResponse,
    ListExportsRequest, ListExportsResponse, ListGapsRequest, ListGapsResponse, ListNodesRequest,
    ListNodesResponse, ListShardsRequest, ListShardsResponse, MoveShardRequest, NodeCordon,
    NodePromote, NodeRemove, NodeState, PauseSnapshotRequest, PauseSnapshotResponse,
    PlanRebalanceRequest, PlanRebalanceResponse, PlanRequest, PlanResponse, PromoteNodeRequest,
    PromoteNodeResponse, RemoveNodeRequest, RemoveNodeResponse, RepairGapRequest,
    RepairGapResponse, RequireAccessRequest, RequireAccessResponse, RevokeAccessRequest,
    RevokeAccessResponse, SetExportRateRequest, SetExportRateResponse, SetExportStateRequest,
    SetExportStateResponse, SetPositionRequest, SplitShardRequest, StartSnapshotRequest,
    StartSnapshotResponse, StatusRequest, StatusResponse, command, outcome,
};
use tidegate_raft_store::LEVEL;
use tokio::time::timeout;
use tonic::{Request, Response, Status, async_trait};

use crate::access::Access;
use crate::api::admin::access;
use crate::api::admin::balance;
use crate::api::admin::doctor;
use crate::api::admin::exports;
use crate::api::admin::gaps;
use crate::api::admin::moves;
use crate::api::admin::names;
use crate::api::admin::overview;
use crate::api::admin::plan;
use crate::api::admin::position;
use crate::api::admin::propose::{self, open};
use crate::api::admin::redact::exports_for;
use crate::api::admin::regions;
use crate::api::admin::snapshots;
use crate::api::admin::split;
use crate::api::admin::steps::{StepStream, Steps};
use crate::api::admin::trail;
use crate::clock;
use crate::cluster::Control;
use crate::cluster::status;
use crate::log::checkpoint::Motion;
use crate::log::spool::Spool;
use crate::secret;

/// How long a query waits for a node that has just started.
const CATCH_UP: Duration = Duration::from_secs(3);

type Answer<T> = Result<Response<T>, Status>;

/// Serves operators from one node.
#[derive(Clone, Debug)]
pub struct AdminService {
    control: Control,
    data: PathBuf,
    spool: Arc<Spool>,
    motion: Arc<Motion>,
    access: Access,
}

impl AdminService {
    /// Uses `control` for everything; `data`, the node's folder, and `spool` are for `doctor`.
    #[must_use]
    pub fn new(control: Control, data: PathBuf, spool: Arc<Spool>) -> Self {
        let (motion, access) = (Motion::watch(control.clone()), Access::new(control.clone()));
        Self { control, data, spool, motion, access }
    }

    /// Reports the callers that `access` has noticed.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        Self { access, ..self }
    }

    /// Proposes a command in the name of a caller.
    async fn act(
        &self,
        actor: Actor,
        kind: command::Kind,
    ) -> Result<Option<outcome::Kind>, Status> {
        propose::act(&self.control, actor, kind).await
    }

    /// Fails until this node has applied its own start, so that the caller asks another node.
    /// Before that, its answers would be old.
    async fn current(&self) -> Result<(), Status> {
        let caught_up = self.control.caught_up();
        timeout(CATCH_UP, caught_up).await.map_err(|_| {
            Status::unavailable(
                "this node has just started and its state is not current yet; try again",
            )
        })
    }

    fn node_named(&self, name: &str) -> Result<u64, Status> {
        self.control.read(|state| names::node(state, name))
    }
}

#[async_trait]
impl Admin for AdminService {
    async fn status(&self, request: Request<StatusRequest>) -> Answer<StatusResponse> {
        let status = overview::status(&self.control, &self.motion);
        let exports = exports_for(&request, status.exports);
        Ok(Response::new(StatusResponse { exports, ..status }))
    }

    async fn plan(&self, request: Request<PlanRequest>) -> Answer<PlanResponse> {
        let text = request.into_inner().spec;
        let mut plan = plan::plan(&self.control, &text).await.map_err(|error| status(&error))?;
        plan.checks.extend(self.control.read(|state| regions::check(&text, state)));
        Ok(Response::new(plan))
    }

    async fn apply(&self, request: Request<ApplyRequest>) -> Answer<ApplyResponse> {
        let (actor, ApplyRequest { spec, replaces }) = open(request);
        let put = plan::admitted(&self.control, &spec, replaces).await.map_err(|it| status(&it))?.0;
        match self.act(actor, command::Kind::ExportPut(put)).await? {
            Some(outcome::Kind::Created(created)) => {
                Ok(Response::new(ApplyResponse { version: created.id }))
            }
            _ => Err(Status::internal("applying an export gave no version")),
        }
    }

    async fn list_exports(
        &self,
        request: Request<ListExportsRequest>,
    ) -> Answer<ListExportsResponse> {
        self.current().await?;
        let exports = self.control.read(|state| state.exports().cloned().collect());
        Ok(Response::new(ListExportsResponse { exports: exports_for(&request, exports) }))
    }

    async fn set_export_state(
        &self,
        request: Request<SetExportStateRequest>,
    ) -> Answer<SetExportStateResponse> {
        let (actor, SetExportStateRequest { name, state }) = open(request);
        self.act(actor, command::Kind::ExportSetState(ExportSetState { name, state })).await?;
        Ok(Response::new(SetExportStateResponse {}))
    }

    async fn set_export_rate(
        &self,
        request: Request<SetExportRateRequest>,
    ) -> Answer<SetExportRateResponse> {
        let (actor, SetExportRateRequest { name, rate }) = open(request);
        self.act(actor, command::Kind::ExportSetRate(ExportSetRate { name, rate })).await?;
        Ok(Response::new(SetExportRateResponse {}))
    }

    async fn delete_export(
        &self,
        request: Request<DeleteExportRequest>,
    ) -> Answer<DeleteExportResponse> {
        let (actor, DeleteExportRequest { name }) = open(request);
        self.act(actor, command::Kind::ExportDelete(ExportDelete { name })).await?;
        Ok(Response::new(DeleteExportResponse {}))
    }

    async fn list_shards(&self, request: Request<ListShardsRequest>) -> Answer<ListShardsResponse> {
        self.current().await?;
        let name = request.into_inner().export;
        let (shards, troubles) = self.control.read(|state| {
            let only = names::only(state, &name)?;
            let shards = state
                .shards()
                .filter(|shard| only.is_none_or(|id| names::export_of(shard.id) == id));
            let troubles = doctor::troubles(&self.motion, state, only);
            Ok::<_, Status>((shards.cloned().collect(), troubles))
        })?;
        Ok(Response::new(ListShardsResponse { shards, now_ms: clock::now_ms(), troubles }))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Answer<ListNodesResponse> {
        Ok(Response::new(ListNodesResponse {
            nodes: self.control.read(|state| state.nodes().cloned().collect()),
            leader: self.control.leadership().leader.map_or(0, |id| id.0),
            voters: self.control.voters().into_iter().map(|id| id.0).collect(),
        }))
    }

    type MoveShardStream = StepStream;

    async fn move_shard(
        &self,
        request: Request<MoveShardRequest>,
    ) -> Answer<Self::MoveShardStream> {
        let (actor, request) = open(request);
        let plan = self.control.read(|state| moves::resolve(state, &request))?;
        let control = self.control.clone();
        Ok(Response::new(Steps::start(actor, |steps| async move {
            moves::carry_out(&control, plan, &steps).await
        })))
    }

    type SplitShardStream = StepStream;

    async fn split_shard(
        &self,
        request: Request<SplitShardRequest>,
    ) -> Answer<Self::SplitShardStream> {
        let (actor, request) = open(request);
        let plan = self.control.read(|state| split::resolve(state, &request))?;
        let control = self.control.clone();
        Ok(Response::new(Steps::start(actor, |steps| async move {
            split::carry_out(&control, plan, &steps).await
        })))
    }

    type SetPositionStream = StepStream;

    async fn set_position(
        &self,
        request: Request<SetPositionRequest>,
    ) -> Answer<Self::SetPositionStream> {
        let (actor, request) = open(request);
        let change = self.control.read(|state| position::resolve(state, request))?;
        let control = self.control.clone();
        Ok(Response::new(Steps::start(actor, |steps| async move {
            position::carry_out(&control, change, &steps).await
        })))
    }

    async fn plan_rebalance(
        &self,
        _: Request<PlanRebalanceRequest>,
    ) -> Answer<PlanRebalanceResponse> {
        self.current().await?;
        Ok(Response::new(balance::plan(&self.control).await?))
    }

    async fn cordon_node(&self, request: Request<CordonNodeRequest>) -> Answer<CordonNodeResponse> {
        let (actor, CordonNodeRequest { node, cordoned }) = open(request);
        let node = self.node_named(&node)?;
        self.act(actor, command::Kind::NodeCordon(NodeCordon { node, cordoned })).await?;
        Ok(Response::new(CordonNodeResponse {}))
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Answer<RemoveNodeResponse> {
        let (actor, request) = open(request);
        let node = self.node_named(&request.node)?;
        self.act(actor, command::Kind::NodeRemove(NodeRemove { node })).await?;
        Ok(Response::new(RemoveNodeResponse {}))
    }

    async fn promote_node(
        &self,
        request: Request<PromoteNodeRequest>,
    ) -> Answer<PromoteNodeResponse> {
        let (actor, request) = open(request);
        let node = self.node_named(&request.node)?;
        self.act(actor, command::Kind::NodePromote(NodePromote { node })).await?;
        Ok(Response::new(PromoteNodeResponse {}))
    }

    async fn finish_upgrade(
        &self,
        request: Request<FinishUpgradeRequest>,
    ) -> Answer<FinishUpgradeResponse> {
        let (actor, _) = open(request);
        self.act(actor, command::Kind::FinishUpgrade(FinishUpgrade { level: LEVEL })).await?;
        Ok(Response::new(FinishUpgradeResponse {}))
    }

    async fn start_snapshot(
        &self,
        request: Request<StartSnapshotRequest>,
    ) -> Answer<StartSnapshotResponse> {
        let (actor, request) = open(request);
        let start = snapshots::start(&self.control, request).await?;
        self.act(actor, start).await?;
        Ok(Response::new(StartSnapshotResponse {}))
    }

    async fn pause_snapshot(
        &self,
        request: Request<PauseSnapshotRequest>,
    ) -> Answer<PauseSnapshotResponse> {
        let (actor, PauseSnapshotRequest { export, paused }) = open(request);
        self.act(actor, self.control.read(|state| snapshots::pause(state, &export, paused))?)
            .await?;
        Ok(Response::new(PauseSnapshotResponse {}))
    }

    async fn cancel_snapshot(
        &self,
        request: Request<CancelSnapshotRequest>,
    ) -> Answer<CancelSnapshotResponse> {
        let (actor, CancelSnapshotRequest { export }) = open(request);
        self.act(actor, self.control.read(|state| snapshots::cancel(state, &export))?).await?;
        Ok(Response::new(CancelSnapshotResponse {}))
    }

    async fn repair_gap(&self, request: Request<RepairGapRequest>) -> Answer<RepairGapResponse> {
        let (actor, request) = open(request);
        let repair = gaps::repair(&self.control, request).await?;
        self.act(actor, repair).await?;
        Ok(Response::new(RepairGapResponse {}))
    }

    async fn list_gaps(&self, request: Request<ListGapsRequest>) -> Answer<ListGapsResponse> {
        self.current().await?;
        let name = request.into_inner().export;
        let gaps = self.control.read(|state| {
            let only = names::only(state, &name)?;
            let gaps =
                state.gaps().filter(|gap| only.is_none_or(|id| names::export_of(gap.shard) == id));
            Ok::<_, Status>(gaps.cloned().collect())
        })?;
        Ok(Response::new(ListGapsResponse { gaps }))
    }

    async fn doctor(&self, request: Request<DoctorRequest>) -> Answer<DoctorResponse> {
        let name = request.into_inner().export;
        let mut checks = doctor::cluster(&self.control, &self.data, &self.spool);
        checks.extend(exports::check(&self.control, &self.motion, &name).await?);
        Ok(Response::new(DoctorResponse { checks }))
    }

    async fn list_access(&self, request: Request<ListAccessRequest>) -> Answer<ListAccessResponse> {
        self.current().await?;
        let answer = access::list(&self.control, &self.access, request.into_inner()).await;
        Ok(Response::new(answer))
    }

    async fn grant_access(
        &self,
        request: Request<GrantAccessRequest>,
    ) -> Answer<GrantAccessResponse> {
        let (actor, request) = open(request);
        self.act(actor, access::grant(request)?).await?;
        Ok(Response::new(GrantAccessResponse {}))
    }

    async fn revoke_access(
        &self,
        request: Request<RevokeAccessRequest>,
    ) -> Answer<RevokeAccessResponse> {
        let (actor, request) = open(request);
        self.act(actor, access::revoke(request)?).await?;
        Ok(Response::new(RevokeAccessResponse {}))
    }

    async fn require_access(
        &self,
        request: Request<RequireAccessRequest>,
    ) -> Answer<RequireAccessResponse> {
        access::may_require(&self.control, &request)?;
        let (actor, _) = open(request);
        self.act(actor, command::Kind::AccessRequire(AccessRequire {})).await?;
        Ok(Response::new(RequireAccessResponse {}))
    }

    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Answer<CreateTokenResponse> {
        access::may_send_secret(&request)?;
        let (actor, request) = open(request);
        let token = secret::new_token();
        self.act(actor, access::token(request, &token)?).await?;
        Ok(Response::new(CreateTokenResponse { token }))
    }

    async fn invite_node(&self, request: Request<InviteNodeRequest>) -> Answer<InviteNodeResponse> {
        access::may_send_secret(&request)?;
        self.current().await?;
        let (actor, request) = open(request);
        let secret = secret::new_secret();
        let (invite, join, port) = self.control.read(|state| {
            let up = state.nodes().filter(|node| node.state() == NodeState::Up);
            let join = up.map(|node| node.address.clone()).collect();
            let port = access::free_port(state, &request);
            Ok::<_, Status>((
                access::invitation(state, &request, port, &secret)?,
                join,
                port.into(),
            ))
        })?;
        self.act(actor, invite).await?;
        let invitation = secret.to_vec().into();
        Ok(Response::new(InviteNodeResponse { invitation, join, port }))
    }

    async fn list_audit(&self, request: Request<ListAuditRequest>) -> Answer<ListAuditResponse> {
        self.current().await?;
        let answer = trail::list(&self.control, &self.data, request.into_inner()).await?;
        Ok(Response::new(answer))
    }
}
