//! `tidegate sink`.

mod shadow;
mod sql;

use clap::Subcommand;

use crate::args::Common;
use crate::cluster::Cluster;
use crate::failure::Result;

#[derive(Debug, Subcommand)]
pub(crate) enum SinkCommand {
    /// Print what opens an export's Delta tables in DuckDB, Spark, Polars and Python
    #[command(after_help = sql::EXAMPLE)]
    Sql(sql::SqlArgs),
    /// Compare a shadow, and the sink that it may replace, with the source
    #[command(after_help = shadow::COMPARE_EXAMPLE)]
    Compare(shadow::CompareArgs),
    /// Give a shadow all keys, and let it change places with its sink
    #[command(after_help = shadow::PROMOTE_EXAMPLE)]
    Promote(shadow::PromoteArgs),
}

/// Runs a `tidegate sink` command.
pub(crate) async fn run(command: SinkCommand, common: &Common) -> Result<()> {
    match command {
        SinkCommand::Sql(args) => {
            sql::run(args, Cluster::new(common.nodes()?), common.output).await
        }
        SinkCommand::Compare(args) => shadow::compare(args, common).await,
        SinkCommand::Promote(args) => shadow::promote(args, common).await,
    }
}
