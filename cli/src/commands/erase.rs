//! `tidegate erase`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use tidegate_proto::v1::keys_client::KeysClient;
use tidegate_proto::v1::{EraseKeysRequest, ListErasuresRequest, ListedErasure};

use crate::args::Common;
use crate::commands::docs::Input;
use crate::connect::{Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::{hex, human, time};

const POLL: Duration = Duration::from_millis(300);

pub(crate) const EXAMPLE: &str = "Examples:
  tidegate erase orders customer-17                    # after it was deleted at the source
  tidegate erase orders --collection carts --from keys.txt
  tidegate erase orders --show                         # the newest, and what each waits for
  tidegate erase orders --show 4 --wait

Removes all changes of the keys from spools, dead letters and sinks, histories too, once the export's
[retention] is over. A sink of kind lake is exempt. Returns when the keys are known to be deleted, and
the cluster does the rest. The exit code is 1 if a key is not deleted; then nothing is erased.";

#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    /// Name of the export
    export: String,
    /// As sinks have them: a text, or JSON
    #[arg(value_name = "KEY", allow_negative_numbers = true, required_unless_present_any = ["from", "show"])]
    keys: Vec<String>,
    /// A file with one key in each line, which keeps them out of the shell's history; - for standard input
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// As sinks name it [default: the export's only one]
    #[arg(long)]
    collection: Option<String>,
    /// Start none: show the newest erasures, or the one with this number
    #[arg(long, value_name = "NUMBER", num_args = 0..=1, default_missing_value = "0")]
    #[arg(conflicts_with_all = ["keys", "from", "collection"])]
    show: Option<u64>,
    /// Wait until nothing is left of the keys
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, Serialize)]
struct ErasuresView {
    export: String,
    erasures: Vec<ErasureView>,
}

#[derive(Debug, Serialize)]
struct ErasureView {
    number: u64,
    collection: String,
    /// `checking`, `waiting`, `erased` or `refused`.
    state: &'static str,
    /// Keyed hashes, as in the audit trail. A key that may be a text or JSON has two.
    keys: Vec<String>,
    started_ms: i64,
    ended_ms: i64,
    refused: String,
    waits: Vec<String>,
    /// By sink: how many changes of the keys were found in it.
    changes: BTreeMap<String, u64>,
    /// The sinks that keep them.
    exempt: Vec<String>,
}

impl From<ListedErasure> for ErasureView {
    fn from(listed: ListedErasure) -> Self {
        let it = listed.erasure.unwrap_or_default();
        let state = match () {
            () if !it.refused.is_empty() => "refused",
            () if it.ended_ms != 0 => "erased",
            () if it.is_checked() => "waiting",
            () => "checking",
        };
        let (exempt, erased): (Vec<_>, Vec<_>) =
            it.sinks.into_iter().partition(|(_, it)| it.exempt);
        Self {
            number: it.number,
            collection: it.collection,
            state,
            keys: it.keys.iter().map(|it| hex::encode(it)).collect(),
            started_ms: it.started_ms,
            ended_ms: it.ended_ms,
            refused: it.refused,
            waits: listed.waits,
            changes: erased.into_iter().map(|(sink, it)| (sink, it.changes)).collect(),
            exempt: exempt.into_iter().map(|(sink, _)| sink).collect(),
        }
    }
}

/// Runs `tidegate erase`.
pub(crate) async fn run(args: EraseArgs, common: &Common) -> Result<()> {
    let (EraseArgs { export, mut keys, from, collection, show, wait }, format) =
        (args, common.output);
    let (mut nodes, awaited) =
        (common.nodes()?, if wait { &["checking", "waiting"][..] } else { &[] });
    if let Some(number) = show {
        let erasures = follow(&mut nodes, (&export, number), awaited, format).await?;
        return output::show(format, &ErasuresView { export, erasures }, text);
    }
    keys.extend(from.as_deref().map(read).transpose()?.into_iter().flatten());
    let question = format!(
        "Erase all changes of {} of export {export}, for ever?",
        human::plural(keys.len(), "key")
    );
    if !output::confirm(&question, common.yes, format)? {
        output::note("nothing was changed");
        return Ok(());
    }
    let request = EraseKeysRequest {
        export: export.clone(),
        collection: collection.unwrap_or_default(),
        keys,
    };
    let started =
        nodes.ask(|it| async { KeysClient::new(it).erase_keys(request.clone()).await }).await?;
    let (erasure, awaited) =
        (started.erasure.unwrap_or_default(), if wait { awaited } else { &["checking"] });
    let erasures = follow(&mut nodes, (&export, erasure.number), awaited, format).await?;
    let refused = erasures.iter().find(|it| it.state == "refused").map(|it| it.refused.clone());
    output::show(format, &ErasuresView { export, erasures }, text)?;
    let Some(mut why) = refused else { return Ok(()) };
    for (hash, index) in erasure.keys.iter().zip(started.requested) {
        why = why.replace(
            &hex::encode(hash),
            request.keys.get(index as usize).map_or("?", String::as_str),
        );
    }
    Err(Failure::failed(format!("nothing is erased: {why}")))
}

fn read(path: &Path) -> Result<Vec<String>> {
    let lines = Input::new(path.to_owned())
        .open(&ProgressBar::hidden())?
        .lines()
        .collect::<io::Result<Vec<_>>>();
    let lines =
        lines.map_err(|error| Failure::usage(format!("keys in {}: {error}", path.display())))?;
    Ok(lines.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()).collect())
}

/// The erasure with this number, or with 0 the newest, once none is in an `awaited` state.
async fn follow(
    nodes: &mut Endpoints,
    (export, number): (&str, u64),
    awaited: &[&str],
    format: Format,
) -> Result<Vec<ErasureView>> {
    let request = || ListErasuresRequest { export: export.to_owned(), number, limit: 0 };
    let client = |channel| KeysClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut said = String::new();
    loop {
        let listed =
            nodes.ask_patiently(|it| async { client(it).list_erasures(request()).await }).await?;
        let all = Vec::from_iter(listed.erasures.into_iter().map(ErasureView::from));
        if all.is_empty() && number != 0 {
            return Err(Failure::refused(format!(
                "this node knows no erasure {number}; see `tidegate erase {export} --show`"
            )));
        }
        let Some(open) = all.iter().find(|it| awaited.contains(&it.state)) else { return Ok(all) };
        if let Some(first) = open.waits.first().filter(|it| **it != said) {
            output::progress(&format!("waits for {first}"), format);
            said.clone_from(first);
        }
        tokio::time::sleep(POLL).await;
    }
}

fn text(view: &ErasuresView) -> String {
    let mut rows = Rows::new(&[
        ">ERASURE",
        "COLLECTION",
        "STATE",
        "STARTED (UTC)",
        "ENDED (UTC)",
        ">CHANGES",
        "EXEMPT",
    ]);
    let mut notes = String::new();
    for it in &view.erasures {
        let ended = if it.ended_ms == 0 { "-".to_owned() } else { time::moment(it.ended_ms) };
        let changes = human::count(it.changes.values().sum());
        rows.row([
            it.number.to_string(),
            it.collection.clone(),
            it.state.to_owned(),
            time::moment(it.started_ms),
            ended,
            changes,
            it.exempt.join(","),
        ]);
        let waits = it.waits.iter().map(|why| format!("\nerasure {} waits for {why}", it.number));
        notes.extend(waits.chain(
            (!it.refused.is_empty()).then(|| format!("\nerasure {}: {}", it.number, it.refused)),
        ));
    }
    let gap = if notes.is_empty() { "" } else { "\n" };
    format!("{}{gap}{notes}", rows.or("no erasures"))
}
