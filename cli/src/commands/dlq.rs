//! `tidegate dlq`.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;
use tidegate_proto::v1::dead_letters_client::DeadLettersClient;
use tidegate_proto::v1::{
    LetterSelection, ListLettersRequest, ListLettersResponse, ListedLetter, PurgeLettersRequest,
    ReadLettersRequest, ReadLettersResponse, ReplayLettersRequest,
};
use tokio::time::Instant;
use tonic::Streaming;

use crate::args::Common;
use crate::connect::{Channel, Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::{self, Rows};
use crate::{human, time};

/// How often to ask how far a replay is.
const POLL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum DlqCommand {
    /// List the changes that sinks have not taken, without their keys and documents
    #[command(after_help = "Examples:
  tidegate dlq list orders
  tidegate dlq list orders --sink postgres --limit 1000
A change is parked if a sink refuses it for good, if a transform fails on it, or if [schema]
forbids it. In a history, later changes of its key wait behind it.")]
    List {
        #[command(flatten)]
        of: Selection,
        /// The most to list, oldest first
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        limit: u32,
    },
    /// Show one with its key and document; needs the right to read the export's feed
    #[command(after_help = "Example:\n  tidegate dlq show orders 17")]
    Show {
        /// Name of the export
        export: String,
        /// Its number in `dlq list`
        number: u64,
    },
    /// Deliver them again, with the changes that wait behind them, and report what came of it
    #[command(after_help = "Examples:
  tidegate dlq replay orders           # all
  tidegate dlq replay orders 17 18     # these, and all others of their keys
Each arrives once and in its key's order, however often this is run. The exit code is 1 if any
is still parked afterwards.")]
    Replay {
        #[command(flatten)]
        of: Selection,
        /// Return at once; the replay goes on
        #[arg(long)]
        no_wait: bool,
        /// Seconds to wait while no letter is done
        #[arg(long, default_value_t = 120, value_name = "SECONDS")]
        timeout: u64,
    },
    /// Give them up; the changes that wait behind them are then delivered
    #[command(after_help = "Example:
  tidegate dlq export orders > parked.jsonl && tidegate dlq purge orders --reason \"test data\"
The sink never gets a purged change. One that only waits is purged only if its number is named.")]
    Purge {
        #[command(flatten)]
        of: Selection,
        /// Stored in the audit trail
        #[arg(long)]
        reason: Option<String>,
    },
    /// Print them with their keys and documents, one JSON object per line
    #[command(after_help = "Example:\n  tidegate dlq export orders --sink kafka > parked.jsonl")]
    Export {
        #[command(flatten)]
        of: Selection,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Name of the export
    export: String,
    /// Only those with these numbers
    numbers: Vec<u64>,
    /// Only those of this sink
    #[arg(long)]
    sink: Option<String>,
    /// Only those of this shard
    #[arg(long)]
    shard: Option<String>,
}

impl From<Selection> for LetterSelection {
    fn from(Selection { export, numbers, sink, shard }: Selection) -> Self {
        Self { export, numbers, sink: sink.unwrap_or_default(), shard: shard.unwrap_or_default() }
    }
}

#[derive(Debug, Serialize)]
struct LetterView {
    number: u64,
    sink: String,
    shard: String,
    sequence: u64,
    collection: String,
    /// `parked`, `waiting`, `replaying` or `lost`.
    state: &'static str,
    error: String,
    attempts: u32,
    bytes: u64,
    parked_ms: i64,
    tried_ms: i64,
    /// As a feed sends it.
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<Value>,
}

#[derive(Debug, Serialize)]
struct LettersView {
    letters: Vec<LetterView>,
    total: u64,
}

#[derive(Debug, Serialize)]
struct ReplayView {
    requested: u64,
    /// Of the selected ones, when the command ended.
    remaining: u64,
}

#[derive(Debug, Serialize)]
struct PurgeView {
    purged: u64,
}

impl From<ListedLetter> for LetterView {
    fn from(ListedLetter { letter, shard, lost }: ListedLetter) -> Self {
        let letter = letter.unwrap_or_default();
        let state = match () {
            () if lost => "lost",
            () if letter.wanted || letter.due != 0 => "replaying",
            () if letter.error.is_empty() => "waiting",
            () => "parked",
        };
        Self {
            number: letter.number,
            sink: letter.sink,
            shard,
            sequence: letter.sequence,
            collection: letter.collection,
            state,
            error: letter.error,
            attempts: letter.attempts,
            bytes: letter.bytes,
            parked_ms: letter.parked_ms,
            tried_ms: letter.tried_ms,
            change: None,
        }
    }
}

/// Runs a `tidegate dlq` command.
pub(crate) async fn run(command: DlqCommand, common: &Common) -> Result<()> {
    let (mut nodes, format) = (common.nodes()?, common.output);
    match command {
        DlqCommand::List { of, limit } => {
            let ListLettersResponse { letters, total, .. } =
                list(&mut nodes, &of.into(), limit).await?;
            output::show(
                format,
                &LettersView { letters: letters.into_iter().map(Into::into).collect(), total },
                table,
            )
        }
        DlqCommand::Show { export, number } => {
            let mut letters = read(
                &mut nodes,
                LetterSelection { export, numbers: vec![number], ..LetterSelection::default() },
            )
            .await?;
            let letter = next(&mut letters)
                .await?
                .ok_or_else(|| Failure::failed("the node sent no letter"))?;
            output::show(format, &letter, detail)
        }
        DlqCommand::Export { of } => {
            let mut letters = read(&mut nodes, of.into()).await?;
            while let Some(letter) = next(&mut letters).await? {
                output::line(&serde_json::json!(letter).to_string())?;
            }
            Ok(())
        }
        DlqCommand::Replay { of, no_wait, timeout } => {
            replay(&mut nodes, of.into(), (!no_wait).then(|| Duration::from_secs(timeout)), format)
                .await
        }
        DlqCommand::Purge { of, reason } => {
            let question =
                format!("Give up these dead letters of {}? Their sinks never get them.", of.export);
            if !output::confirm(&question, common.yes, format)? {
                output::note("nothing was changed");
                return Ok(());
            }
            let request = PurgeLettersRequest {
                selection: Some(of.into()),
                reason: reason.unwrap_or_default(),
            };
            let purged = nodes
                .ask(|it| async { client(it).purge_letters(request.clone()).await })
                .await?
                .count;
            output::show(format, &PurgeView { purged }, |it| {
                format!("purged {}", letters(it.purged))
            })
        }
    }
}

fn client(channel: Channel) -> DeadLettersClient<Channel> {
    // JSON takes up to six bytes for one of the largest documents.
    DeadLettersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX * 4)
}

async fn list(
    nodes: &mut Endpoints,
    selection: &LetterSelection,
    limit: u32,
) -> Result<ListLettersResponse> {
    let request = || ListLettersRequest { selection: Some(selection.clone()), limit };
    nodes.ask(|it| async { client(it).list_letters(request()).await }).await
}

async fn read(
    nodes: &mut Endpoints,
    selection: LetterSelection,
) -> Result<Streaming<ReadLettersResponse>> {
    let request = ReadLettersRequest { selection: Some(selection) };
    nodes.ask(|it| async { client(it).read_letters(request.clone()).await }).await
}

async fn next(letters: &mut Streaming<ReadLettersResponse>) -> Result<Option<LetterView>> {
    let response =
        letters.message().await.map_err(|status| Failure::of_status("the node", &status))?;
    let Some(ReadLettersResponse { letter, json }) = response else { return Ok(None) };
    let change = (!json.is_empty()).then(|| serde_json::from_slice(&json)).transpose();
    let change =
        change.map_err(|error| Failure::failed(format!("cannot show a change: {error}")))?;
    Ok(Some(LetterView { change, ..letter.unwrap_or_default().into() }))
}

/// Without `patience`, it does not wait.
async fn replay(
    nodes: &mut Endpoints,
    selection: LetterSelection,
    patience: Option<Duration>,
    format: Format,
) -> Result<()> {
    let request = ReplayLettersRequest { selection: Some(selection.clone()) };
    let requested =
        nodes.ask(|it| async { client(it).replay_letters(request.clone()).await }).await?.count;
    let (mut left, mut moved) = (list(nodes, &selection, 1).await?, Instant::now());
    while left.replaying > 0 && patience.is_some_and(|it| moved.elapsed() < it) {
        tokio::time::sleep(POLL).await;
        let now = list(nodes, &selection, 1).await?;
        if now.replaying < left.replaying {
            output::progress(&format!("{} to go", letters(now.replaying)), format);
            moved = Instant::now();
        }
        left = now;
    }
    output::show(format, &ReplayView { requested, remaining: left.total }, |it| match patience {
        _ if requested == 0 => "no dead letters".to_owned(),
        Some(_) => {
            format!("replayed {}; {} left", letters(it.requested), human::count(it.remaining))
        }
        None => format!("replaying {}", letters(it.requested)),
    })?;
    let (export, first) =
        (&selection.export, left.letters.into_iter().next().map(LetterView::from));
    match first.filter(|_| patience.is_some()) {
        None => Ok(()),
        Some(_) if left.replaying > 0 => Err(Failure::failed(format!(
            "the replay goes on, but its sink has not taken it yet; see `tidegate status` and `tidegate dlq list {export}`"
        ))),
        Some(first) => Err(Failure::failed(format!(
            "dead letter {} is still {}: {}",
            first.number,
            first.state,
            why(&first)
        ))),
    }
}

fn letters(count: u64) -> String {
    human::plural(usize::try_from(count).unwrap_or(usize::MAX), "dead letter")
}

fn why(letter: &LetterView) -> String {
    match letter.state {
        "lost" => "all copies of its spool were lost; purge it, and read its row again".to_owned(),
        _ if letter.error.is_empty() => "an earlier change of its key is parked".to_owned(),
        _ => letter.error.clone(),
    }
}

fn table(view: &LettersView) -> String {
    let mut rows = Rows::new(&[
        ">NUMBER",
        "SINK",
        "SHARD",
        ">SEQUENCE",
        "COLLECTION",
        "STATE",
        ">ATTEMPTS",
        "SINCE",
        "WHY",
    ]);
    for it in &view.letters {
        rows.row([
            it.number.to_string(),
            it.sink.clone(),
            it.shard.clone(),
            it.sequence.to_string(),
            it.collection.clone(),
            it.state.to_owned(),
            it.attempts.to_string(),
            time::age(it.parked_ms, time::now_ms()),
            why(it),
        ]);
    }
    let more = view.total - view.letters.len() as u64;
    rows.or("no dead letters")
        + &if more > 0 {
            format!("\nand {} more; see --limit", human::count(more))
        } else {
            String::new()
        }
}

fn detail(letter: &LetterView) -> String {
    let facts = table::facts(&[
        ("dead letter", format!("{} of sink {}, {}", letter.number, letter.sink, letter.state)),
        ("why", why(letter)),
        (
            "attempts",
            format!("{}, the last at {} UTC", letter.attempts, time::moment(letter.tried_ms)),
        ),
        ("parked", format!("{} UTC", time::moment(letter.parked_ms))),
        ("from", format!("shard {}, sequence {}", letter.shard, letter.sequence)),
    ]);
    letter.change.as_ref().map_or(facts.clone(), |change| format!("{facts}\n\n{change:#}"))
}
