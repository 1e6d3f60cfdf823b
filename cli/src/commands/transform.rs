//! `tidegate transform`.

use clap::Subcommand;
use serde::Serialize;
use serde_json::Value;
use tidegate_proto::v1::transforms_client::TransformsClient;
use tidegate_proto::v1::{ShownRow, TryTransformsRequest};

use crate::commands::apply::FileArgs;
use crate::connect::{Channel, Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::{human, table};

#[derive(Debug, Subcommand)]
pub(crate) enum TransformCommand {
    /// Show rows of a file's source before and after its transforms; changes nothing
    #[command(after_help = "Examples:
  tidegate transform try -f orders.toml                    # the first five rows
  tidegate transform try -f orders.toml --keys o-1,o-2
  tidegate transform try -f orders.toml --keys '[\"eu\",7]'  # a key of several parts, as JSON
Needs the role operator and the right to read the export's feed. The exit code is 1 if a key
is not found, or if a row would be parked.")]
    Try {
        #[command(flatten)]
        file: FileArgs,
        /// The rows to show, by their keys in the source
        #[arg(long, num_args = 1.., value_name = "KEY")]
        keys: Vec<String>,
        /// Only rows of this collection
        #[arg(long, value_name = "NAME")]
        collection: Option<String>,
        /// The most rows [default: 5, or one for each key]
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: Option<u32>,
        /// Show hidden values as the source has them; for admins
        #[arg(long)]
        reveal: bool,
    },
}

#[derive(Debug, Serialize)]
struct TrialView {
    /// Empty if the file has no transforms.
    version: String,
    rows: Vec<RowView>,
    missing: Vec<String>,
}

#[derive(Debug, Serialize)]
struct RowView {
    before: Option<ShownView>,
    /// Null if the row is left out, or would be parked.
    after: Option<ShownView>,
    error: String,
}

#[derive(Debug, Serialize)]
struct ShownView {
    collection: String,
    key: Value,
    document: Value,
}

impl From<ShownRow> for ShownView {
    fn from(ShownRow { collection, key, document }: ShownRow) -> Self {
        let json = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
        Self { collection, key: json(key), document: json(document) }
    }
}

/// Runs a `tidegate transform` command.
pub(crate) async fn run(
    command: TransformCommand,
    mut nodes: Endpoints,
    format: Format,
) -> Result<()> {
    let TransformCommand::Try { file, keys, collection, limit, reveal } = command;
    let keys: Vec<_> = keys.iter().flat_map(|it| split(it)).collect();
    let (collection, limit) = (collection.unwrap_or_default(), limit.unwrap_or(0));
    let request =
        TryTransformsRequest { spec: file.read()?, keys: keys.clone(), collection, limit, reveal };
    let answer = nodes.ask(|it| async { client(it).try_transforms(request.clone()).await }).await?;
    let rows = answer.rows.into_iter().map(|it| RowView {
        before: it.before.map(Into::into),
        after: it.after.map(Into::into),
        error: it.error,
    });
    let missing = answer.missing.iter().filter_map(|index| keys.get(*index as usize).cloned());
    let view =
        TrialView { version: answer.version, rows: rows.collect(), missing: missing.collect() };
    output::show(format, &view, text)?;
    let parked = view.rows.iter().filter(|row| !row.error.is_empty()).count();
    match (view.missing.join(", "), parked) {
        (keys, _) if !keys.is_empty() && answer.cut_short => Err(Failure::failed(format!(
            "the search for {keys} was given up; name their --collection, or try other keys"
        ))),
        (keys, _) if !keys.is_empty() => {
            Err(Failure::failed(format!("the source has no row with the key {keys}")))
        }
        (_, 0) => Ok(()),
        (_, parked) => {
            Err(Failure::failed(format!("{} would be parked", human::plural(parked, "row"))))
        }
    }
}

fn client(channel: Channel) -> TransformsClient<Channel> {
    TransformsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Commas separate keys, unless the whole is JSON.
fn split(keys: &str) -> Vec<String> {
    match serde_json::from_str::<Value>(keys) {
        Ok(json) => vec![json.to_string()],
        Err(_) => keys.split(',').map(str::to_owned).collect(),
    }
}

fn text(view: &TrialView) -> String {
    let shown = |it: &ShownView| format!("{} {} {}", it.collection, it.key, it.document);
    let rows = view.rows.iter().map(|row| {
        let after = match &row.after {
            Some(after) => shown(after),
            None if row.error.is_empty() => "left out".to_owned(),
            None => format!("parked: {}", row.error),
        };
        table::facts(&[
            ("before", row.before.as_ref().map(shown).unwrap_or_default()),
            ("after", after),
        ])
    });
    let head = match (&view.version[..], view.rows.len()) {
        ("", _) => "the file has no [[transform]]".to_owned(),
        (version, count) => {
            format!("transforms of version {version}, on {}", human::plural(count, "row"))
        }
    };
    [head].into_iter().chain(rows).collect::<Vec<_>>().join("\n\n")
}
