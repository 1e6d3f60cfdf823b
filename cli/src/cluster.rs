//! Client of the services `Admin` and `Catalog`.

use tidegate_proto::v1::admin_client::AdminClient;
use tidegate_proto::v1::catalog_client::CatalogClient;
use tidegate_proto::v1::{
    ApplyRequest, CallerKind, CancelSnapshotRequest, Check, CordonNodeRequest, CreateTokenRequest,
    DeleteExportRequest, DoctorRequest, Export, ExportState, FinishUpgradeRequest, Gap,
    GrantAccessRequest, InviteNodeRequest, InviteNodeResponse, ListAccessRequest,
    ListAccessResponse, ListAuditRequest, ListAuditResponse, ListExportsRequest, ListGapsRequest,
    ListNodesRequest, ListNodesResponse, ListSchemasRequest, ListShardsRequest, ListShardsResponse,
    ListTablesRequest, MoveShardRequest, PauseSnapshotRequest, PlanRebalanceRequest, PlanRequest,
    PlanResponse, PlannedMove, PromoteNodeRequest, Rate, RemoveNodeRequest, RepairGapRequest,
    RequireAccessRequest, RevokeAccessRequest, SchemaReport, SetExportRateRequest,
    SetExportStateRequest, SetPositionRequest, ShardStep, SplitShardRequest, StartSnapshotRequest,
    StatusRequest, StatusResponse, Table,
};
use tonic::Streaming;

use crate::connect::{Channel, Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};

/// A cluster, reached through any of its nodes.
#[derive(Debug)]
pub(crate) struct Cluster {
    endpoints: Endpoints,
}

impl Cluster {
    /// Does not connect yet.
    pub(crate) fn new(endpoints: Endpoints) -> Self {
        Self { endpoints }
    }

    /// The leader, the nodes and the exports.
    pub(crate) async fn status(&mut self) -> Result<StatusResponse> {
        self.endpoints.ask(|it| async { admin(it).status(StatusRequest {}).await }).await
    }

    /// What applying `spec` would change, and whether source and sinks are ready.
    pub(crate) async fn plan(&mut self, spec: &str) -> Result<PlanResponse> {
        let request = || PlanRequest { spec: spec.to_owned() };
        self.endpoints.ask(|it| async { admin(it).plan(request()).await }).await
    }

    /// Replaces version `replaces` by `spec`, or creates the export if that is 0. Returns the
    /// new version.
    pub(crate) async fn apply(&mut self, spec: &str, replaces: u64) -> Result<u64> {
        let request = || ApplyRequest { spec: spec.to_owned(), replaces };
        let answer = self.endpoints.ask(|it| async { admin(it).apply(request()).await }).await?;
        Ok(answer.version)
    }

    pub(crate) async fn exports(&mut self) -> Result<Vec<Export>> {
        let answer =
            self.endpoints.ask(|it| async { admin(it).list_exports(ListExportsRequest {}).await });
        Ok(answer.await?.exports)
    }

    /// One export. If it does not exist, the failure names those that do.
    pub(crate) async fn export(&mut self, name: &str) -> Result<Export> {
        let exports = self.exports().await?;
        let names: Vec<_> = exports.iter().map(|it| it.name.clone()).collect();
        exports.into_iter().find(|it| it.name == name).ok_or_else(|| {
            let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            Failure::refused(format!("there is no export \"{name}\"; there are: {known}"))
        })
    }

    /// Pauses or resumes an export.
    pub(crate) async fn set_export_state(&mut self, name: &str, state: ExportState) -> Result<()> {
        let request = || SetExportStateRequest { name: name.to_owned(), state: state.into() };
        let answer = self.endpoints.ask(|it| async { admin(it).set_export_state(request()).await });
        answer.await.map(|_| ())
    }

    /// Limits an export's capture; without `rate`, the export's file applies again.
    pub(crate) async fn set_export_rate(&mut self, name: &str, rate: Option<Rate>) -> Result<()> {
        let request = || SetExportRateRequest { name: name.to_owned(), rate };
        let answer = self.endpoints.ask(|it| async { admin(it).set_export_rate(request()).await });
        answer.await.map(|_| ())
    }

    /// Removes an export with its shards, spools and checkpoints.
    pub(crate) async fn delete_export(&mut self, name: &str) -> Result<()> {
        let request = || DeleteExportRequest { name: name.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).delete_export(request()).await });
        answer.await.map(|_| ())
    }

    /// The shards of an export, or of all when `export` is empty.
    pub(crate) async fn shards(&mut self, export: &str) -> Result<ListShardsResponse> {
        let request = || ListShardsRequest { export: export.to_owned() };
        self.endpoints.ask(|it| async { admin(it).list_shards(request()).await }).await
    }

    /// Moves a shard; streams the steps as they happen.
    pub(crate) async fn move_shard(
        &mut self,
        request: MoveShardRequest,
    ) -> Result<Streaming<ShardStep>> {
        self.endpoints.ask(|it| async { admin(it).move_shard(request.clone()).await }).await
    }

    /// Splits a shard; streams the steps as they happen.
    pub(crate) async fn split_shard(
        &mut self,
        request: SplitShardRequest,
    ) -> Result<Streaming<ShardStep>> {
        self.endpoints.ask(|it| async { admin(it).split_shard(request.clone()).await }).await
    }

    /// Continues a shard's stream at another position; streams the steps as they happen.
    pub(crate) async fn set_position(
        &mut self,
        request: SetPositionRequest,
    ) -> Result<Streaming<ShardStep>> {
        self.endpoints.ask(|it| async { admin(it).set_position(request.clone()).await }).await
    }

    /// The moves that would balance the nodes' load.
    pub(crate) async fn plan_rebalance(&mut self) -> Result<Vec<PlannedMove>> {
        let request = || PlanRebalanceRequest {};
        let answer = self.endpoints.ask(|it| async { admin(it).plan_rebalance(request()).await });
        Ok(answer.await?.moves)
    }

    /// Cordons or uncordons a node. Called while nodes restart, so it waits for an election.
    pub(crate) async fn cordon(&mut self, node: &str, cordoned: bool) -> Result<()> {
        let request = || CordonNodeRequest { node: node.to_owned(), cordoned };
        let call = |it| async { admin(it).cordon_node(request()).await };
        self.endpoints.ask_patiently(call).await.map(|_| ())
    }

    /// Removes a node that has no work from the cluster.
    pub(crate) async fn remove_node(&mut self, node: &str) -> Result<()> {
        let request = || RemoveNodeRequest { node: node.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).remove_node(request()).await });
        answer.await.map(|_| ())
    }

    /// Gives a learner a vote.
    pub(crate) async fn promote(&mut self, node: &str) -> Result<()> {
        let request = || PromoteNodeRequest { node: node.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).promote_node(request()).await });
        answer.await.map(|_| ())
    }

    /// Enables features that the previous version does not have.
    pub(crate) async fn finish_upgrade(&mut self) -> Result<()> {
        let request = FinishUpgradeRequest {};
        let answer = self.endpoints.ask(|it| async { admin(it).finish_upgrade(request).await });
        answer.await.map(|_| ())
    }

    pub(crate) async fn nodes(&mut self) -> Result<ListNodesResponse> {
        self.endpoints.ask(|it| async { admin(it).list_nodes(ListNodesRequest {}).await }).await
    }

    /// Reads rows again.
    pub(crate) async fn start_snapshot(&mut self, request: StartSnapshotRequest) -> Result<()> {
        let request = || request.clone();
        let answer = self.endpoints.ask(|it| async { admin(it).start_snapshot(request()).await });
        answer.await.map(|_| ())
    }

    /// Pauses or resumes the snapshots of an export.
    pub(crate) async fn pause_snapshot(&mut self, export: &str, paused: bool) -> Result<()> {
        let request = || PauseSnapshotRequest { export: export.to_owned(), paused };
        let answer = self.endpoints.ask(|it| async { admin(it).pause_snapshot(request()).await });
        answer.await.map(|_| ())
    }

    /// Cancels the snapshots of an export.
    pub(crate) async fn cancel_snapshot(&mut self, export: &str) -> Result<()> {
        let request = || CancelSnapshotRequest { export: export.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).cancel_snapshot(request()).await });
        answer.await.map(|_| ())
    }

    /// Resolves an open gap.
    pub(crate) async fn repair_gap(&mut self, request: RepairGapRequest) -> Result<()> {
        let request = || request.clone();
        let answer = self.endpoints.ask(|it| async { admin(it).repair_gap(request()).await });
        answer.await.map(|_| ())
    }

    /// The gaps of an export, or of all when `export` is empty.
    pub(crate) async fn gaps(&mut self, export: &str) -> Result<Vec<Gap>> {
        let request = || ListGapsRequest { export: export.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).list_gaps(request()).await });
        Ok(answer.await?.gaps)
    }

    /// Who may do what, and who calls without a credential.
    pub(crate) async fn access(&mut self) -> Result<ListAccessResponse> {
        let request = ListAccessRequest { this_node: false };
        self.endpoints.ask(|it| async { admin(it).list_access(request).await }).await
    }

    /// Adds to what a caller with a certificate may do.
    pub(crate) async fn grant_access(&mut self, request: GrantAccessRequest) -> Result<()> {
        let request = || request.clone();
        let answer = self.endpoints.ask(|it| async { admin(it).grant_access(request()).await });
        answer.await.map(|_| ())
    }

    /// Takes everything from a caller.
    pub(crate) async fn revoke_access(&mut self, kind: CallerKind, name: &str) -> Result<()> {
        let request = || RevokeAccessRequest { kind: kind.into(), name: name.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).revoke_access(request()).await });
        answer.await.map(|_| ())
    }

    /// Has the cluster refuse callers without access.
    pub(crate) async fn require_access(&mut self) -> Result<()> {
        let request = RequireAccessRequest {};
        let answer = self.endpoints.ask(|it| async { admin(it).require_access(request).await });
        answer.await.map(|_| ())
    }

    /// Creates a token and returns it.
    pub(crate) async fn create_token(&mut self, request: CreateTokenRequest) -> Result<String> {
        let request = || request.clone();
        let answer = self.endpoints.ask(|it| async { admin(it).create_token(request()).await });
        Ok(answer.await?.token)
    }

    /// Lets a new node join, once. Called when a lost node is replaced, so it waits for an election.
    pub(crate) async fn invite_node(
        &mut self,
        name: &str,
        host: &str,
    ) -> Result<InviteNodeResponse> {
        let request = || InviteNodeRequest { name: name.to_owned(), host: host.to_owned() };
        let call = |it| async { admin(it).invite_node(request()).await };
        self.endpoints.ask_patiently(call).await
    }

    /// What was done after the entry with this number: one page.
    pub(crate) async fn audit(&mut self, after: u64) -> Result<ListAuditResponse> {
        let request = ListAuditRequest { after, limit: 0 };
        let call = |it| async { admin(it).list_audit(request).await };
        self.endpoints.ask_patiently(call).await
    }

    /// The schemas of an export, or of all if `export` is empty. Only that of one `collection` comes
    /// with its fields.
    pub(crate) async fn schemas(
        &mut self,
        export: &str,
        collection: Option<&str>,
    ) -> Result<Vec<SchemaReport>> {
        let request = || ListSchemasRequest {
            export: export.to_owned(),
            collection: collection.map(str::to_owned),
        };
        let answer = self.endpoints.ask(|it| async { catalog(it).list_schemas(request()).await });
        Ok(answer.await?.schemas)
    }

    /// The Delta tables of an export's sinks; unless `at` is empty, as of that window.
    pub(crate) async fn tables(&mut self, export: &str, at: &str) -> Result<Vec<Table>> {
        let request = || ListTablesRequest { export: export.to_owned(), at: at.to_owned() };
        let answer = self.endpoints.ask(|it| async { catalog(it).list_tables(request()).await });
        Ok(answer.await?.tables)
    }

    /// Has the node that answers check itself, and an export, or all if `export` is empty.
    pub(crate) async fn doctor(&mut self, export: &str) -> Result<Vec<Check>> {
        let request = || DoctorRequest { export: export.to_owned() };
        let answer = self.endpoints.ask(|it| async { admin(it).doctor(request()).await });
        Ok(answer.await?.checks)
    }
}

fn admin(channel: Channel) -> AdminClient<Channel> {
    AdminClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn catalog(channel: Channel) -> CatalogClient<Channel> {
    CatalogClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
