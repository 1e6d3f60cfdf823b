//! `tidegate feed`.

mod matches;
mod subscription;
mod tail;
mod token;

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::address::{self, Address};
use crate::args::Common;
use crate::failure::Result;

#[derive(Debug, Subcommand)]
pub(crate) enum FeedCommand {
    /// Print an export's changes as they arrive, one per line
    #[command(after_help = "Examples:
  tidegate feed tail orders                           # new changes only
  tidegate feed tail orders --from earliest --until-now > all.jsonl
  tidegate feed tail orders --collection items --op delete --format compact
  tidegate feed tail orders --shard slots-00-15,slots-16-31
  tidegate feed tail orders --token-file place.txt    # continues where it stopped
  tidegate feed tail orders --where 'total > 100'
  tidegate feed tail orders --subscription search     # all rows, then changes; run several

After a lost connection, the feed resumes where it broke off, at another endpoint if
necessary. At the end, a token is printed to standard error; pass it to --from to continue
from there. With --token-file, lines may be repeated after a kill, but none are missing.")]
    Tail(TailArgs),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct TailArgs {
    /// Name of the export
    export: String,
    /// Where to start: earliest, latest or a token [default: latest; with
    /// --until-now: earliest]. An existing token file takes precedence
    #[arg(long, value_name = "START")]
    from: Option<token::StartAt>,
    /// Only these shards: SHARD or EXPORT/SHARD
    #[arg(long, value_delimiter = ',', value_parser = address::shard_of_export)]
    shard: Vec<Address>,
    /// Only these collections
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    collection: Vec<String>,
    /// Only these operations
    #[arg(long, value_enum, value_delimiter = ',')]
    op: Vec<Op>,
    /// Only rows for which this CEL condition holds; one that no longer does comes as a delete
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,
    /// Join this durable subscription, or create it. Its members share the shards, and a change is
    /// acknowledged once it is printed. It begins with all rows, unless --from is latest
    #[arg(long, value_name = "NAME", conflicts_with_all = ["shard", "sealed", "token_file"])]
    subscription: Option<String>,
    /// How to print a change
    #[arg(long, value_enum, default_value_t = LineFormat::Json)]
    format: LineFormat,
    /// Stop after the changes that exist at the start
    #[arg(long)]
    until_now: bool,
    /// Only sealed windows, one after the other. A line {"window": RECORD} follows each
    #[arg(long)]
    sealed: bool,
    /// Store the position in this file, and continue there next time
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

/// What happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Op {
    Insert,
    Update,
    Delete,
    /// A row of the snapshot
    Snapshot,
    /// The source cannot tell an insert from an update
    Upsert,
    /// History was lost here; always shown, whatever the filters
    Gap,
}

/// The format of printed changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LineFormat {
    /// One JSON object per line
    Json,
    /// For people: sequence, operation, collection, key, document
    Compact,
}

/// Runs a `tidegate feed` command.
pub(crate) async fn run(command: FeedCommand, common: &Common) -> Result<()> {
    let FeedCommand::Tail(args) = command;
    tail::run(args, common).await
}
