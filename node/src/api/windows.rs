//! The `Windows` service.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tidegate_connectors::kit::OwnedTask;
use tidegate_proto::v1::windows_server::Windows;
use tidegate_proto::v1::{
    Actor, Check, CutWindowRequest, Export, ExportState, GetWindowRequest, LeaveOut,
    LeaveOutShardRequest, LeaveOutShardResponse, ListWindowsRequest, ListWindowsResponse,
    VerifyWindowRequest, WindowEntry, Windowing, command,
};
use tidegate_raft_store::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, async_trait};

use crate::api::admin::{names, propose};
use crate::cluster::status;
use crate::roles::Context;
use crate::windows::cutter::{CutClock, soonest};
use crate::windows::verify::Verifier;

const LISTED: usize = 20;
/// Of the reason for leaving out a shard, which many records repeat.
const REASON_BYTES_MAX: usize = 200;

type Answer<T> = Result<Response<T>, Status>;
type Outlet<T> = mpsc::Sender<Result<T, Status>>;

#[derive(Clone, Debug)]
pub(crate) struct WindowsService(pub(crate) Context);

#[async_trait]
impl Windows for WindowsService {
    type CutWindowStream = BoxStream<'static, Result<WindowEntry, Status>>;
    type VerifyWindowStream = BoxStream<'static, Result<Check, Status>>;

    async fn list_windows(
        &self,
        request: Request<ListWindowsRequest>,
    ) -> Answer<ListWindowsResponse> {
        let ListWindowsRequest { export, limit } = request.into_inner();
        let (export, windowing) = self.export(&export)?;
        let limit = if limit == 0 { LISTED } else { limit as usize };
        let (mut windows, waits): (Vec<_>, _) = self.0.control.read(|state| {
            (
                state.windows_of(export.id).rev().take(limit).cloned().collect(),
                state.cut_waits(export.id),
            )
        });
        windows.reverse();
        let (windowing, waits) = (Some(windowing), waits.unwrap_or_default());
        Ok(Response::new(ListWindowsResponse { windowing, windows, waits }))
    }

    async fn get_window(&self, request: Request<GetWindowRequest>) -> Answer<WindowEntry> {
        let GetWindowRequest { export, number } = request.into_inner();
        let (export, windowing) = self.export(&export)?;
        let number = if number == 0 { windowing.sealed } else { number };
        find(&Verifier { context: self.0.clone(), export }, number).await.map(Response::new)
    }

    async fn cut_window(
        &self,
        request: Request<CutWindowRequest>,
    ) -> Answer<Self::CutWindowStream> {
        let (actor, CutWindowRequest { export }) = propose::open(request);
        let ((export, _), this) = (self.export(&export)?, self.clone());
        Ok(self.stream(|outlet| async move {
            let number = this.cut(&export, actor).await?;
            this.follow(&export, number, &outlet).await
        }))
    }

    async fn leave_out_shard(
        &self,
        request: Request<LeaveOutShardRequest>,
    ) -> Answer<LeaveOutShardResponse> {
        let (actor, LeaveOutShardRequest { export, shard, reason }) = propose::open(request);
        if reason.len() > REASON_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a reason has at most {REASON_BYTES_MAX} bytes"
            )));
        }
        let (export, _) = self.export(&export)?;
        let shard =
            self.0.control.read(|state| names::shard(state, &export, &shard).map(|it| it.id))?;
        propose::act(&self.0.control, actor, command::Kind::LeaveOut(LeaveOut { shard, reason }))
            .await?;
        Ok(Response::new(LeaveOutShardResponse {}))
    }

    async fn verify_window(
        &self,
        request: Request<VerifyWindowRequest>,
    ) -> Answer<Self::VerifyWindowStream> {
        let VerifyWindowRequest { export, number, sink } = request.into_inner();
        let (export, windowing) = self.export(&export)?;
        let mut sinks: Vec<_> = export.sinks.iter().map(|it| it.name.clone()).collect();
        sinks.retain(|name| sink.is_empty() || *name == sink);
        if sinks.is_empty() && !sink.is_empty() {
            return Err(Status::not_found(format!(
                "export \"{}\" has no sink \"{sink}\"",
                export.name
            )));
        }
        let passed = sinks.iter().map(|name| windowing.sinks.get(name).map_or(0, |it| it.passed));
        let number = if number == 0 { passed.min().unwrap_or(windowing.sealed) } else { number };
        let verifier = Verifier { context: self.0.clone(), export };
        Ok(self.stream(|outlet| async move {
            let entry = find(&verifier, number).await?;
            let window = entry.window.unwrap_or_default();
            let named = |it: Check| Check { name: format!("window {number}: {}", it.name), ..it };
            send(&outlet, named(verifier.record(&window).await)).await?;
            if sink.is_empty() {
                send(&outlet, named(verifier.spool(&window).await)).await?;
            }
            for sink in &sinks {
                send(&outlet, named(verifier.sink(sink, &window, entry.sinks.get(sink)).await))
                    .await?;
            }
            Ok(())
        }))
    }
}

impl WindowsService {
    /// An export that has windows, or has had some.
    fn export(&self, name: &str) -> Result<(Export, Windowing), Status> {
        let export = self.0.control.read(|state| names::export(state, name).cloned())?;
        let windowing = export.windowing.clone().ok_or_else(|| no_windows(name))?;
        Ok((export, windowing))
    }

    /// Runs `work` until it ends or the caller is gone. If the node stops first, that is an error too.
    fn stream<T, F>(
        &self,
        work: impl FnOnce(Outlet<T>) -> F,
    ) -> Response<BoxStream<'static, Result<T, Status>>>
    where
        T: Send + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let (outlet, items) = mpsc::channel(1);
        let task = OwnedTask::spawn_on(&self.0.work, work(outlet));
        let end = async { task.await.unwrap_or_else(|_| Err(stopping())).err().map(Err) };
        let end = futures::stream::once(end).filter_map(std::future::ready);
        Response::new(ReceiverStream::new(items).chain(end).boxed())
    }

    /// Returns the number of the first window that has all which was written before the call.
    async fn cut(&self, export: &Export, actor: Actor) -> Result<u64, Status> {
        let (control, id) = (&self.0.control, export.id);
        let job = self.0.exports.job(id).await.map_err(|error| status(&error))?;
        let (mut clock, mut topology) = (CutClock::default(), control.topology());
        let (asked_ms, before) =
            (clock.now_ms(&job).await, export.windowing.as_ref().map_or(0, |it| it.sealed));
        loop {
            topology.mark_unchanged();
            let (windowing, last_ms, waits) = control.read(|state| {
                let windowing =
                    state.windowing(id).cloned().ok_or_else(|| no_windows(&export.name))?;
                let last_ms = state.window(id, windowing.sealed).map(|it| it.at_ms);
                Ok::<_, Status>((windowing, last_ms, state.cut_waits(id)))
            })?;
            if windowing.sealed > before && last_ms > Some(asked_ms) {
                return Ok(windowing.sealed);
            }
            if let Some(why) = waits {
                return Err(Status::failed_precondition(format!(
                    "no window can be cut yet: {why}"
                )));
            }
            if windowing.open.is_none() {
                let at_ms = soonest(&windowing, clock.now_ms(&job).await);
                let cut = propose::act(control, actor.clone(), clock.cut(id, &windowing, at_ms));
                // A conflict means that the leader was faster.
                cut.await
                    .err()
                    .filter(|it| it.code() != Code::FailedPrecondition)
                    .map_or(Ok(()), Err)?;
            }
            topology.changed().await.map_err(|_| stopping())?;
        }
    }

    /// Sends the window until all sinks have dealt with it. Those of a paused export do not.
    async fn follow(
        &self,
        export: &Export,
        number: u64,
        outlet: &Outlet<WindowEntry>,
    ) -> Result<(), Status> {
        let (mut topology, mut sent) = (self.0.control.topology(), None);
        let waits = |state: &State| {
            let active = state.export(export.id).filter(|it| it.state() == ExportState::Active);
            let mut sinks = active.into_iter().flat_map(|it| &it.sinks);
            sinks.any(|it| {
                state.next_window(export.id, &it.name).is_some_and(|it| it.number <= number)
            })
        };
        loop {
            let (entry, waits) = self
                .0
                .control
                .read(|state| (state.window_entry(export.id, number).cloned(), waits(state)));
            let entry = entry
                .ok_or_else(|| Status::not_found(format!("window {number} is no longer kept")))?;
            if sent.as_ref() != Some(&entry) {
                send(outlet, sent.insert(entry).clone()).await?;
            }
            if !waits {
                return Ok(());
            }
            topology.changed().await.map_err(|_| stopping())?;
        }
    }
}

async fn find(verifier: &Verifier, number: u64) -> Result<WindowEntry, Status> {
    let name = &verifier.export.name;
    let sealed = verifier.export.windowing.as_ref().map_or(0, |it| it.sealed);
    let missing = |why: &str| {
        Status::not_found(format!("export \"{name}\" {why}; see `tidegate window list {name}`"))
    };
    if number == 0 || number > sealed {
        return Err(missing("has no such window yet"));
    }
    let found = verifier.entry(number).await.map_err(|error| status(&error))?;
    found.ok_or_else(|| missing(&format!("no longer keeps window {number}, and no sink has it")))
}

async fn send<T>(outlet: &Outlet<T>, item: T) -> Result<(), Status> {
    outlet.send(Ok(item)).await.map_err(|_| Status::cancelled("the caller is gone"))
}

pub(super) fn no_windows(export: &str) -> Status {
    Status::failed_precondition(format!(
        "export \"{export}\" has no windows; add [window] with every = \"5m\" to its file, and apply that"
    ))
}

fn stopping() -> Status {
    Status::unavailable("this node is stopping; ask another")
}
