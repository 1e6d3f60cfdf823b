//! `tidegated`: a node of a Tidegate cluster.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use clap_complete::Shell;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};
use tidegate_node::config::{self, NodeConfig, NodeFlags};
use tidegate_node::error::{Error, ErrorKind, Result};
#[cfg(feature = "embedded")]
use tidegate_node::{dev, documents};
use tidegate_node::{node, telemetry};
use tokio::signal::unix::{SignalKind, signal};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A node of a Tidegate cluster: exports snapshots and changes of NoSQL stores.
///
/// To get started:
///   tidegated dev
///   tidegated run --bootstrap --data /var/lib/tidegate --name a
///   tidegated run --join HOST:7400 --data /var/lib/tidegate --name b
///
/// With encryption, see `tidegate cert --help`:
///   tidegated run --bootstrap --data /var/lib/tidegate --name a --tls certs/a
#[derive(Debug, Parser)]
#[command(name = "tidegated", version, verbatim_doc_comment)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Run(Box<NodeFlags>),
    /// Run a single-node cluster and a document store in one process
    #[cfg(feature = "embedded")]
    Dev(DevFlags),
    /// Run only a document store, as a source for experiments
    #[cfg(feature = "embedded")]
    Documents(DocumentsFlags),
    /// Write the manual pages and shell completions of the package into a folder
    #[command(hide = true)]
    Manual {
        /// Created if missing
        folder: PathBuf,
    },
}

#[cfg(feature = "embedded")]
#[derive(Debug, clap::Args)]
struct DevFlags {
    /// Folder for everything
    #[arg(long, default_value = "tidegate-dev", env = "TIDEGATE_DATA")]
    data: PathBuf,
    /// Address of the gRPC endpoint, documents included
    #[arg(long, default_value = "127.0.0.1:7400", env = "TIDEGATE_LISTEN")]
    listen: std::net::SocketAddr,
    /// Address of /metrics, /livez and /readyz
    #[arg(long, default_value = "127.0.0.1:7500", env = "TIDEGATE_METRICS_LISTEN")]
    metrics_listen: std::net::SocketAddr,
}

#[cfg(feature = "embedded")]
#[derive(Debug, clap::Args)]
struct DocumentsFlags {
    /// Folder of the store
    #[arg(long, default_value = "tidegate-documents")]
    data: PathBuf,
    /// Address of its gRPC endpoint
    #[arg(long, default_value = "127.0.0.1:7390")]
    listen: std::net::SocketAddr,
    /// Allow addresses other than loopback, although nothing is encrypted
    #[arg(long)]
    insecure: bool,
    /// Folder with the store's certificate: ca.crt, tls.crt and tls.key. Callers then need one, too
    #[arg(long)]
    tls: Option<PathBuf>,
}

fn main() -> ExitCode {
    telemetry::start_logging();
    // Secrets are in memory, so a crash must not write it to a disk. Root can still attach a debugger.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).expect("Linux has this setting");
    allow_more_files();
    // One TLS library for all clients, chosen once per process.
    drop(rustls::crypto::ring::default_provider().install_default());
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(run(cli.command)),
        Err(error) => {
            tracing::error!(error = %error, "could not start the runtime");
            return ExitCode::FAILURE;
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = %error, "exiting");
            ExitCode::FAILURE
        }
    }
}

/// Shells allow 1024 open files, connections included, unless a program asks for more.
fn allow_more_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(error = %error, "could not raise the limit of open files");
    }
}

async fn run(command: Command) -> Result<()> {
    match command {
        Command::Run(flags) => {
            let invitation = config::invitation()?;
            let config = NodeConfig::load(NodeFlags { invitation, ..*flags })?;
            node::run(config, telemetry::start_metrics()?, None, stop_signal()).await
        }
        #[cfg(feature = "embedded")]
        Command::Dev(flags) => {
            let metrics = telemetry::start_metrics()?;
            dev::run(flags.data, flags.listen, flags.metrics_listen, metrics, stop_signal()).await
        }
        #[cfg(feature = "embedded")]
        Command::Documents(flags) => {
            let DocumentsFlags { data, listen, insecure, tls } = flags;
            documents::serve(data, listen, tls.as_deref(), insecure, stop_signal()).await
        }
        Command::Manual { folder } => manual(&folder),
    }
}

fn manual(folder: &Path) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(folder)?;
        clap_mangen::generate_to(Cli::command(), folder)?;
        for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
            clap_complete::generate_to(shell, &mut Cli::command(), "tidegated", folder)?;
        }
        Ok::<_, std::io::Error>(())
    };
    write().map_err(|error| {
        let what = format!("write manual pages into {}", folder.display());
        Error::new(ErrorKind::Config, what).because(error)
    })
}

/// Completes on the first SIGTERM or SIGINT.
async fn stop_signal() {
    let (Ok(mut term), Ok(mut int)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
}
