//! The commands: one file per noun.

pub(crate) mod access;
pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod cert;
pub(crate) mod checkpoint;
pub(crate) mod cluster;
pub(crate) mod context;
pub(crate) mod dlq;
pub(crate) mod docs;
pub(crate) mod doctor;
pub(crate) mod erase;
pub(crate) mod export;
pub(crate) mod feed;
pub(crate) mod gap;
mod invite;
pub(crate) mod node;
pub(crate) mod position;
pub(crate) mod rebalance;
mod rewind;
pub(crate) mod schema;
pub(crate) mod shard;
pub(crate) mod sink;
pub(crate) mod snapshot;
pub(crate) mod status;
mod steps;
pub(crate) mod subscription;
pub(crate) mod token;
pub(crate) mod trace;
pub(crate) mod transform;
pub(crate) mod verify;
pub(crate) mod window;

pub use self::docs::read_file_of_documents;

use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::{Cli, Command};
use crate::cluster::Cluster;
use crate::failure::{Failure, Result};

/// Runs the command.
pub(crate) async fn run(cli: Cli) -> Result<()> {
    let Cli { common, command } = cli;
    let cluster = || common.nodes().map(Cluster::new);
    match command {
        Command::Status(args) => status::run(&args, cluster()?, common.output).await,
        Command::Plan(args) => apply::plan(&args, cluster()?, common.output).await,
        Command::Apply(args) => apply::apply(&args, cluster()?, &common).await,
        Command::Export(command) => export::run(command, cluster()?, &common).await,
        Command::Shard(command) => shard::run(command, cluster()?, common.output).await,
        Command::Node(command) => node::run(command, cluster()?, &common).await,
        Command::Cert(command) => cert::run(command, common.output),
        Command::Access(command) => access::run(command, cluster()?, &common).await,
        Command::Token(command) => token::run(command, cluster()?, common.output).await,
        Command::Audit(command) => audit::run(command, &common).await,
        Command::Context(command) => context::run(command, &common),
        Command::Cluster(command) => cluster::run(command, cluster()?, &common).await,
        Command::Snapshot(command) => snapshot::run(command, cluster()?, &common).await,
        Command::Schema(command) => schema::run(command, cluster()?, common.output).await,
        Command::Window(command) => window::run(command, common.nodes()?, common.output).await,
        Command::Verify(args) => verify::run(args, common.nodes()?, common.output).await,
        Command::Sink(command) => sink::run(command, &common).await,
        Command::Trace(args) => trace::run(args, common.nodes()?, common.output).await,
        Command::Erase(args) => erase::run(args, &common).await,
        Command::Checkpoint(command) => checkpoint::run(command, &common).await,
        Command::Feed(command) => feed::run(command, &common).await,
        Command::Transform(command) => {
            transform::run(command, common.nodes()?, common.output).await
        }
        Command::Dlq(command) => dlq::run(command, &common).await,
        Command::Subscription(command) => subscription::run(command, &common).await,
        Command::Gap(command) => gap::run(command, cluster()?, common.output).await,
        Command::Position(command) => position::run(command, cluster()?, &common).await,
        Command::Docs(command) => docs::run(command, &common).await,
        Command::Doctor(args) => doctor::run(&args, cluster()?, common.output).await,
        Command::Completions { shell } => completions(shell),
        Command::Manual { folder } => manual(&folder),
    }
}

fn completions(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "tidegate", &mut script);
    let script = String::from_utf8(script)
        .map_err(|error| Failure::failed(format!("cannot write completions: {error}")))?;
    crate::output::line(script.trim_end())
}

fn manual(folder: &Path) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(folder)?;
        clap_mangen::generate_to(Cli::command(), folder)?;
        for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
            clap_complete::generate_to(shell, &mut Cli::command(), "tidegate", folder)?;
        }
        Ok::<_, std::io::Error>(())
    };
    let folder_name = folder.display();
    write().map_err(|error| Failure::failed(format!("cannot write to {folder_name}: {error}")))
}
