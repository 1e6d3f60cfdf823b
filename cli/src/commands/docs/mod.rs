//! `tidegate docs`: the embedded document store.

mod batches;
mod cause;
mod documents;
mod export;
mod import;
mod input;
mod json;
mod key;
mod key_conflicts;
mod location;
mod rows;
mod single;
mod store;
mod writes;

pub use self::documents::read_file_of_documents;
pub(super) use self::input::Input;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::args::Common;
use crate::commands::docs::store::Store;
use crate::failure::Result;
use crate::human;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum DocsCommand {
    /// Write a document
    #[command(after_help = "Examples:
  tidegate docs put items a1 '{\"total\": 12.50, \"paid\": true}'
  tidegate docs put items a1 - < a1.json
  tidegate docs put items a1 '{}' --if-revision 0      # only if it does not exist")]
    Put(PutArgs),
    /// Print a document
    #[command(after_help = "Example:\n  tidegate docs get items a1")]
    Get(KeyArgs),
    /// Remove a document
    #[command(after_help = "Example:\n  tidegate docs delete items a1")]
    Delete(KeyArgs),
    /// Import documents from a JSON or CSV file, compressed or not
    #[command(after_help = "Examples:
  tidegate docs import items orders.jsonl --key id
  tidegate docs import items orders.json.gz --key id
  tidegate docs import items orders.csv --key id --json-columns total,paid
  aws s3 cp s3://dumps/orders.jsonl - | tidegate docs import items --key id

The format is detected:
  JSON       one object per line, objects over several lines, or an array
  CSV        separated by , ; | or tabs; the first line names the columns, one of them --key
  exported   the output of `tidegate docs export`; the documents are unchanged
Files can be UTF-8 or UTF-16, with or without a byte-order mark, and compressed with gzip
or zstd.

Documents with the same key are written in the order of the file. Importing the same file
again gives the same documents. Keys are text: a file with both 7 and \"7\" as keys is
refused.")]
    Import(ImportArgs),
    /// Restore the output of `docs export`, each document to its collection
    #[command(after_help = "Example:
  tidegate docs export > all.jsonl
  tidegate docs restore all.jsonl")]
    Restore(RestoreArgs),
    /// Print documents as {"collection","key","revision","document"}, one per line
    #[command(after_help = "Examples:
  tidegate docs export > all.jsonl
  tidegate docs export items | head")]
    Export {
        /// Only this collection
        collection: Option<String>,
    },
    /// Count documents
    #[command(after_help = "Examples:\n  tidegate docs count\n  tidegate docs count items")]
    Count {
        /// Only this collection
        collection: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// Name of the collection
    collection: String,
    /// Key of the document
    key: String,
}

#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    at: KeyArgs,
    /// The document, a JSON object; - for standard input
    json: String,
    /// Only if the document has this revision; 0: only if it does not exist
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Collection to write to
    collection: String,
    /// The file; - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Field of each document that is its key: text or a whole number
    #[arg(long, value_name = "FIELD")]
    key: String,
    /// CSV columns that contain JSON, such as numbers, true, null or objects. Others are text
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    json_columns: Vec<String>,
    /// Batches in flight
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    in_flight: u8,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The file; - for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Batches in flight
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    in_flight: u8,
}

#[derive(Debug, Serialize)]
struct CountView {
    documents: u64,
    revision: u64,
}

/// Runs a `tidegate docs` command.
pub(crate) async fn run(command: DocsCommand, common: &Common) -> Result<()> {
    let mut store = Store::new(common.stores()?);
    match command {
        DocsCommand::Put(args) => single::put(&args, store, common.output).await,
        DocsCommand::Get(args) => single::get(&args, store).await,
        DocsCommand::Delete(args) => single::delete(args, store, common.output).await,
        DocsCommand::Import(args) => import::import(args, store, common.output).await,
        DocsCommand::Restore(args) => import::restore(args, store, common.output).await,
        DocsCommand::Export { collection } => {
            export::run(collection.unwrap_or_default(), store).await
        }
        DocsCommand::Count { collection } => {
            let answer = store.count(collection.as_deref().unwrap_or_default()).await?;
            let view = CountView { documents: answer.documents, revision: answer.revision };
            output::show(common.output, &view, |it| human::count(it.documents))
        }
    }
}
