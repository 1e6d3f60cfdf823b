//! One node: all its parts, and the order in which they start and stop.

use std::collections::HashMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::memory::Memory;
use tidegate_proto::v1::admin_server::AdminServer;
use tidegate_proto::v1::backups_server::BackupsServer;
use tidegate_proto::v1::catalog_server::CatalogServer;
use tidegate_proto::v1::dead_letters_server::DeadLettersServer;
use tidegate_proto::v1::exchange_server::Exchange as _;
use tidegate_proto::v1::feed_server::{Feed as _, FeedServer};
use tidegate_proto::v1::keys_server::KeysServer;
use tidegate_proto::v1::raft_server::RaftServer;
use tidegate_proto::v1::rewinds_server::RewindsServer;
use tidegate_proto::v1::subscriptions_server::SubscriptionsServer;
use tidegate_proto::v1::transforms_server::TransformsServer;
use tidegate_proto::v1::verifications_server::VerificationsServer;
use tidegate_proto::v1::windows_server::WindowsServer;
use tidegate_proto::v1::{Export, ShardId};
use tidegate_raft_store::State;
use tokio::runtime::Handle;
use tonic::service::Routes;

use crate::access::{self, Access};
use crate::api::admin::{self, AdminService};
use crate::api::backups::BackupsService;
use crate::api::catalog::CatalogService;
use crate::api::feed::FeedService;
use crate::api::keys::KeysService;
use crate::api::letters::LettersService;
use crate::api::rewinds::RewindsService;
use crate::api::subscriptions::SubscriptionsService;
use crate::api::transforms::TransformsService;
use crate::api::verifications::VerificationsService;
use crate::api::windows::WindowsService;
use crate::clock::{self, Hybrid};
use crate::cluster::placement;
use crate::cluster::{Boot, Control, RaftService};
use crate::config::{ExportSpec, Limits, NodeConfig, RetentionConfig};
use crate::delivery;
use crate::gauges;
use crate::keys;
use crate::log::checkpoint::{Checkpointer, HEADROOM_MIN, headroom};
use crate::log::exchange::{Exchange, ExchangeService};
use crate::log::spool::{self, Keep, Spool, SpoolOptions};
use crate::roles::{self, Context, Exports};
use crate::server::{self, Encryption, Security};
use crate::supervisor::{self, SupervisorHandle};
use crate::task::{Tasks, WorkThreads};
use crate::verify::Verifier;
use crate::watchdog::Watchdog;
use crate::windows;

/// How long a shutdown waits for readers and writers to drain.
const DRAIN_WAIT: Duration = Duration::from_secs(20);
/// Everybody may send a health check, which only names a service.
const HEALTH_BYTES_MAX: usize = 1024;

/// A running node. Dropping it is like a crash; [`Node::stop`] drains it first.
#[derive(Debug)]
pub struct Node {
    control: Control,
    checkpointer: Arc<Checkpointer>,
    spool: Arc<Spool>,
    supervisor: SupervisorHandle,
    tasks: Tasks,
    work: WorkThreads,
    address: SocketAddr,
    watchdog: Watchdog,
}

impl Node {
    /// Opens the data folder, joins the cluster and starts working. Serves `extra`
    /// beside its own services: in dev mode, the embedded store.
    pub async fn start(
        config: NodeConfig,
        metrics: PrometheusHandle,
        extra: Option<Routes>,
    ) -> Result<Self> {
        std::fs::create_dir_all(&config.data).map_err(|error| {
            let why = format!("create the data folder {}", config.data.display());
            Error::new(ErrorKind::Config, why).because(error)
        })?;
        let grpc = server::bind("listen", config.listen).await?;
        let http = server::bind("metrics-listen", config.metrics_listen).await?;
        let address = grpc.local_addr().map_err(|error| {
            Error::new(ErrorKind::Config, "read the address of the listener").because(error)
        })?;
        let tasks = Tasks::default();
        let work = WorkThreads::start()?;
        let watchdog = Watchdog::start(vec![("node", Handle::current()), ("work", work.handle())])?;
        let boot = Boot::begin(&config.data, &config.boot_id)?;
        let options = SpoolOptions {
            dir: config.data.join("spool"),
            recent_bytes: config.limits.recent_bytes,
            disk_free_bytes: config.limits.disk_free_bytes,
        };
        let memory = Memory::new(config.memory_bytes());
        let spool = Spool::open_within(options, boot.stop(), memory)?;
        let control = Control::start(&config, boot, &tasks).await?;
        let exchange =
            Exchange::new(Arc::clone(&spool), control.clone(), config.limits.fetch_credit_bytes);
        let checkpointer = Arc::new(Checkpointer::new(control.clone(), Arc::clone(&spool)));
        let context = Context {
            control: control.clone(),
            spool: Arc::clone(&spool),
            exchange,
            checkpointer: Arc::clone(&checkpointer),
            exports: Arc::new(Exports::new(control.clone())),
            alone: Arc::default(),
            clock: Arc::new(Hybrid::default()),
            limits: Arc::new(config.limits.clone()),
            work: work.handle(),
        };
        let access = Access::open(control.clone(), config.issuer.clone(), &config.limits)?;
        tasks.spawn("issuer keys", access.clone().keep_keys());
        let verifier = Verifier::new(context.clone(), &config.data);
        let services = services(&config, &verifier, &access, extra).await;
        let security = security(&control, access, &config.limits);
        warn_of_plain_text(&config);
        let secured = security.clone();
        tasks.spawn("grpc", async move {
            let stop = std::future::pending();
            log_failure("grpc", server::serve(grpc, services, &secured, stop).await);
        });
        let ready = readiness(control.clone());
        tasks.spawn("http", async move {
            log_failure("http", server::serve_pages(http, metrics, ready, &security).await);
        });
        spawn_loops(&tasks, &verifier, &config.data);
        let supervisor = SupervisorHandle::start(context).await?;
        tracing::info!(node = %control.node(), %address, "started");
        Ok(Self { control, checkpointer, spool, supervisor, tasks, work, address, watchdog })
    }

    /// The address of the gRPC endpoint.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Drains readers and writers, records the last checkpoints, and stops.
    pub async fn stop(self) {
        tracing::info!("draining");
        let drained = self.supervisor.drain(DRAIN_WAIT).await;
        if let Err(error) = self.checkpointer.flush().await {
            tracing::warn!(error = %error, "could not record the last checkpoints");
        }
        let synced = drained && self.spool.sync().await.is_ok();
        self.control.shutdown(synced).await;
        self.tasks.stop(Duration::from_secs(2)).await;
        drop(self.watchdog);
        self.work.stop(Duration::from_secs(2)).await;
        tracing::info!("stopped");
    }
}

/// Encrypted connections are accepted if the node has a certificate, others until all nodes have one.
fn security(control: &Control, access: Access, limits: &Limits) -> Security {
    let cluster = control.clone();
    let is_required: Arc<dyn Fn() -> bool + Send + Sync> = Arc::new(move || cluster.is_encrypted());
    let tls = control.tls().cloned();
    let encryption = Encryption { is_required: tls.is_some().then_some(is_required), tls };
    Security { encryption, access: Some(access), limits: limits.clone() }
}

fn warn_of_plain_text(config: &NodeConfig) {
    let open = |address: &SocketAddr| !address.ip().is_loopback() && config.tls.is_none();
    for address in [config.listen, config.metrics_listen].iter().filter(|it| open(it)) {
        tracing::warn!(
            %address,
            "nothing is encrypted, and everybody who reaches this address may do everything; use \
             --tls, see `tidegate cert --help`"
        );
    }
}

async fn services(
    config: &NodeConfig,
    verifier: &Verifier,
    access: &Access,
    extra: Option<Routes>,
) -> Routes {
    let context = &verifier.context;
    let Context { control, spool, exchange, work, .. } = context;
    let bytes = config.limits.message_bytes;
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<AdminServer<AdminService>>().await;
    health.set_serving::<FeedServer<FeedService>>().await;
    let raft = RaftServer::new(RaftService::new(control.clone()))
        .max_decoding_message_size(bytes)
        .max_encoding_message_size(bytes);
    let batches = ExchangeService::new(Arc::clone(spool), control.clone());
    let exchange = exchange.clone().for_feeds();
    let feed = FeedService::new(control.clone(), exchange, config.limits.feeds, work.clone());
    let admin = AdminService::new(control.clone(), config.data.clone(), Arc::clone(spool));
    let admin = admin.with_access(access.clone());
    let verifications = VerificationsServer::new(VerificationsService(verifier.clone()));
    let backups = BackupsServer::new(BackupsService(control.clone()));
    let fetch = move |request| async move { batches.fetch(request).await };
    let subscribe = move |request| async move { feed.subscribe(request).await };
    let routes = extra
        .unwrap_or_default()
        .into_axum_router()
        .route("/tidegate.v1.Exchange/Fetch", server::batches::route(bytes, fetch))
        .route("/tidegate.v1.Feed/Subscribe", server::batches::route(bytes, subscribe));
    Routes::from(routes)
        .add_service(raft)
        .add_service(AdminServer::new(admin))
        .add_service(CatalogServer::new(CatalogService(control.clone())))
        .add_service(WindowsServer::new(WindowsService(context.clone())))
        .add_service(DeadLettersServer::new(LettersService(context.clone())))
        .add_service(SubscriptionsServer::new(SubscriptionsService(context.clone())))
        .add_service(TransformsServer::new(TransformsService))
        .add_service(verifications.max_decoding_message_size(bytes))
        .add_service(backups.max_decoding_message_size(bytes))
        .add_service(RewindsServer::new(RewindsService(context.clone())))
        .add_service(KeysServer::new(KeysService(context.clone())))
        .add_service(health_service.max_decoding_message_size(HEALTH_BYTES_MAX))
}

fn spawn_loops(tasks: &Tasks, verifier: &Verifier, data: &Path) {
    let (context, control) = (&verifier.context, &verifier.context.control);
    if let Some(tls) = control.tls() {
        tasks.spawn("certificate", access::keep_certificate(Arc::clone(tls)));
    }
    tasks.spawn("spool sync", Arc::clone(&context.spool).keep_synced());
    tasks.spawn("checkpoints", Arc::clone(&context.checkpointer).run());
    tasks.spawn("placement", placement::run(control.clone()));
    tasks.spawn("discovery", supervisor::run_discovery(context.clone()));
    tasks.spawn("reach", roles::run_reach(context.clone()));
    tasks.spawn("schema counts", roles::schemas::run_counts(context.clone()));
    tasks.spawn("set aside", delivery::run_set_aside(context.clone()));
    tasks.spawn("windows", windows::run(context.clone()));
    tasks.spawn("verifications", verifier.clone().run());
    tasks.spawn("erasers", keys::run_erasers(context.clone()));
    tasks.spawn("erased files", keys::run_files(verifier.clone()));
    let (spool, cluster) = (Arc::clone(&context.spool), control.clone());
    let mut retentions = Retentions::new();
    let disk = Arc::clone(&spool);
    let keep = move |shard| keep(&cluster, shard, &mut retentions, disk.is_short());
    tasks.spawn("retention", spool::run_retention(spool, keep));
    tasks.spawn("audit", admin::run_audit(control.clone(), data.to_owned()));
    tasks.spawn("gauges", gauges::run(control.clone(), Arc::clone(&context.spool)));
}

/// A cache of exports' settings, by id: the version parsed last, and its retention.
type Retentions = HashMap<u64, (u64, Option<RetentionConfig>)>;

/// What a shard's log must keep, according to the replicated state.
fn keep(
    control: &Control,
    shard: ShardId,
    retentions: &mut Retentions,
    is_short: bool,
) -> Option<Keep> {
    control.read(|state| {
        let entry = state.shard(shard)?;
        let export = state.export(shard.export_id)?;
        let known = retentions.get(&export.id).filter(|(version, _)| *version == export.version);
        let retention = match known {
            Some((_, retention)) => retention.clone()?,
            None => {
                let spec = ExportSpec::parse(&export.spec).ok();
                let retention = spec.map(|spec| spec.retention);
                retentions.insert(export.id, (export.version, retention.clone()));
                retention?
            }
        };
        // Capture comes first: on a full disk, subscriptions hold back nothing.
        let behind_bytes = if is_short { 0 } else { retention.behind_bytes };
        Some(Keep {
            delivered: spool::not_needed(entry, export).min(spool::not_held(
                state,
                entry,
                behind_bytes,
            )),
            age: Duration::from_secs(u64::from(retention.hours) * 3600),
            bytes: retention.bytes,
            deletes: spool::deletes_wanted(entry),
        })
    })
}

fn readiness(control: Control) -> server::Readiness {
    Arc::new(move || {
        if control.leadership().leader.is_none() {
            return Err("the cluster has no leader".to_owned());
        }
        if !control.lease().held() {
            return Err("this node holds no lease".to_owned());
        }
        let mine = |node: &u64| *node == control.node().0;
        Ok(control.read(|state| {
            [troubles(state, mine), short_of_headroom(state, mine), waiting(state, mine)].concat()
        }))
    })
}

/// Warns of shards and sinks of this node that need an operator. They do not make it
/// unready: taking it out of service would repair nothing, and stop what still works.
fn troubles(state: &State, mine: impl Fn(&u64) -> bool) -> Vec<String> {
    let failed = state.shards().filter(|it| !it.failure.is_empty() && mine(&it.reader)).count();
    let sinks = state.shards().map(|shard| {
        let here = |sink: &&String| shard.writers.get(*sink).is_some_and(&mine);
        shard.sink_failures.keys().filter(here).count()
    });
    let counts = [("shards", failed), ("sinks of shards", sinks.sum())];
    let counts = counts.into_iter().filter(|(_, count)| *count > 0);
    let warnings = counts.map(|(what, count)| {
        format!("{what} that need an operator on this node: {count}; see `tidegate shard list`")
    });
    warnings.collect()
}

/// Warns of shards that this node does not read until their sinks have answered.
fn waiting(state: &State, mine: impl Fn(&u64) -> bool) -> Vec<String> {
    let waits = state.shards().filter(|shard| mine(&shard.reader) && shard.waits_for_sinks());
    let count = waits.count();
    let warning = format!(
        "{count} shards are not read: their spools are lost; they continue from the positions of \
         their sinks once all of these have answered; see `tidegate shard list`"
    );
    if count > 0 { vec![warning] } else { Vec::new() }
}

/// Warns of exports that this node reads and whose source will soon delete what is to be
/// read next. This does not make it unready: out of service it would read no faster.
fn short_of_headroom(state: &State, mine: impl Fn(&u64) -> bool) -> Vec<String> {
    let reads = |it: &&Export| state.shards_of(it.id).any(|shard| mine(&shard.reader));
    let now_ms = clock::now_ms();
    let short = |export: &Export| {
        let left = headroom(state, export.id, now_ms).filter(|left| *left < HEADROOM_MIN)?;
        let (name, left) = (&export.name, left.as_secs());
        Some(format!("export {name}: {left} s until its source deletes what is to be read next"))
    };
    state.exports().filter(reads).filter_map(short).collect()
}

fn log_failure(listener: &'static str, served: Result<()>) {
    if let Err(error) = served {
        tracing::error!(task = listener, error = %error, "a listener failed");
    }
}

/// Runs a node until `stop` completes, then drains it.
pub async fn run(
    config: NodeConfig,
    metrics: PrometheusHandle,
    extra: Option<Routes>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let node = Node::start(config, metrics, extra).await?;
    stop.await;
    node.stop().await;
    Ok(())
}
