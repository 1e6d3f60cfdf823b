//! `tidegate sink compare` and `tidegate sink promote`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidegate_proto::v1::dead_letters_client::DeadLettersClient;
use tidegate_proto::v1::{Export, LetterSelection, ListLettersRequest, Shadow, Shard, VerifyOrder};
use toml_edit::{DocumentMut, Item, TableLike};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::commands::{apply, verify};
use crate::failure::{Failure, Result};
use crate::{files, output};

const POLL: Duration = Duration::from_millis(300);
const SHADOW_OF: &str = "shadow-of";

pub(super) const COMPARE_EXAMPLE: &str = "Example:
  tidegate sink compare orders new-postgres

A shadow is a [[sink]] with shadow-of = \"SINK\", and perhaps percent = 10. Both are verified, for the
keys that the shadow gets. The exit code is 0 if both equal the source, and so each other, else 1.";

pub(super) const PROMOTE_EXAMPLE: &str = "Example:
  tidegate sink promote new-postgres -f orders.toml

Changes the file and applies it. The sink that was first goes on as the shadow, so the same command
undoes this; remove it from the file when nobody reads it any more. If this command is interrupted,
run it again.";

#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// Name of the export
    export: String,
    /// Name of the shadow [default: the export's only one]
    shadow: Option<String>,
    #[command(flatten)]
    shown: verify::ShownArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Name of the shadow
    shadow: String,
    /// The export's file, as it is applied
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
}

#[derive(Debug, Serialize)]
struct PromotedView {
    export: String,
    sink: String,
    /// The sink that is its shadow now.
    replaced: String,
    version: u64,
}

pub(super) async fn compare(args: CompareArgs, common: &Common) -> Result<()> {
    let export = Cluster::new(common.nodes()?).export(&args.export).await?;
    let (name, Shadow { of, percent }) = shadow(&export, args.shadow.as_ref())?;
    if percent < 100 {
        output::note(&format!("compares the {percent} % of all keys that sink {name} gets"));
    }
    let order = VerifyOrder { sinks: vec![of, name], percent, ..VerifyOrder::default() };
    verify::start(common.nodes()?, args.export, order, &args.shown, common.output).await
}

pub(super) async fn promote(
    PromoteArgs { shadow: sink, file }: PromoteArgs,
    common: &Common,
) -> Result<()> {
    if !file.is_file() {
        return Err(Failure::usage(format!("{} is no file that could be changed", file.display())));
    }
    let (mut cluster, text) = (Cluster::new(common.nodes()?), apply::read(&file)?);
    let plan = cluster.plan(&text).await?;
    if plan.version == 0 || !plan.steps.is_empty() {
        let why = format!(
            "the file is not applied as it is; run `tidegate apply -f {}` first",
            file.display()
        );
        return Err(Failure::refused(why));
    }
    let (export, mut version) = (plan.name, plan.version);
    let (_, Shadow { of, percent }) = shadow(&cluster.export(&export).await?, Some(&sink))?;
    let question = format!("Let sink {sink} get all keys, and make sink {of} its shadow?");
    if !output::confirm(&question, common.yes, common.output)? {
        output::note("nothing was changed");
        return Ok(());
    }
    let widened =
        edited(&text, |name, table| drop((name == sink).then(|| table.remove("percent"))))?;
    if percent < 100 {
        version = replace(&mut cluster, &file, &widened, version).await?;
    }
    until_complete(&mut cluster, (&export, version), &sink, common).await?;
    let swapped = edited(&widened, |name, table| {
        if name == sink {
            table.remove(SHADOW_OF);
        } else if name == of || table.get(SHADOW_OF).and_then(Item::as_str) == Some(&of) {
            table.insert(SHADOW_OF, toml_edit::value(&sink));
        }
    })?;
    let version = replace(&mut cluster, &file, &swapped, version).await?;
    output::show(common.output, &PromotedView { export, sink, replaced: of, version }, |it| {
        format!(
            "sink {} has all rows, and sink {} is its shadow; changed {}",
            it.sink,
            it.replaced,
            file.display()
        )
    })
}

/// The shadow with this name, or the only one.
fn shadow(export: &Export, name: Option<&String>) -> Result<(String, Shadow)> {
    let mut all = export.shadows.iter().filter(|(it, _)| name.is_none_or(|name| name == *it));
    if let (Some((name, shadow)), None) = (all.next(), all.next()) {
        return Ok((name.clone(), shadow.clone()));
    }
    let known = Vec::from_iter(export.shadows.keys().map(String::as_str)).join(", ");
    Err(Failure::refused(match known.as_str() {
        "" => format!(
            "export {} has no shadow; add a [[sink]] with {SHADOW_OF} = \"SINK\"",
            export.name
        ),
        known => format!("name one of the shadows of export {}: {known}", export.name),
    }))
}

/// `text` after `change` was called with the name and the table of each sink. Keeps comments and layout.
fn edited(text: &str, change: impl Fn(&str, &mut dyn TableLike)) -> Result<String> {
    let mut file: DocumentMut =
        text.parse().map_err(|error| Failure::usage(format!("not valid TOML: {error}")))?;
    let tables: Vec<&mut dyn TableLike> = match file.get_mut("sink") {
        Some(Item::ArrayOfTables(all)) => all.iter_mut().map(|it| it as _).collect(),
        other => {
            let all =
                other.and_then(Item::as_array_mut).into_iter().flat_map(toml_edit::Array::iter_mut);
            all.filter_map(|it| Some(it.as_inline_table_mut()? as _)).collect()
        }
    };
    for table in tables {
        let name = table.get("name").or_else(|| table.get("kind")).and_then(Item::as_str);
        let name = name.unwrap_or_default().to_owned();
        change(&name, table);
    }
    Ok(file.to_string())
}

/// Writes the file first: if applying it fails, `tidegate apply` completes this.
async fn replace(cluster: &mut Cluster, file: &Path, text: &str, version: u64) -> Result<u64> {
    files::replace(file, text.as_bytes())?;
    cluster.apply(text, version).await
}

/// Waits until `sink` has all rows, and all that is captured now, under this version of the export.
async fn until_complete(
    cluster: &mut Cluster,
    (export, version): (&str, u64),
    sink: &str,
    common: &Common,
) -> Result<()> {
    output::progress(
        &format!("waits until sink {sink} has all rows; see `tidegate snapshot show {export}`"),
        common.output,
    );
    while cluster.export(export).await?.version < version {
        tokio::time::sleep(POLL).await;
    }
    let ends =
        Vec::from_iter(cluster.shards(export).await?.shards.iter().map(Shard::last_captured));
    loop {
        let shards = cluster.shards(export).await?.shards;
        if let Some(why) = shards.iter().find_map(|it| obstacle(it, sink)) {
            return Err(Failure::failed(format!("sink {sink} stays a shadow: {why}")));
        }
        let is_filled = |it: &Shard| {
            it.joined.get(sink).is_none_or(|it| it.round == 0) && !it.has_rows_to_come()
        };
        if shards
            .iter()
            .zip(&ends)
            .all(|(it, end)| is_filled(it) && it.last_delivered(sink) >= *end)
        {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    let selection = LetterSelection {
        export: export.to_owned(),
        sink: sink.to_owned(),
        ..LetterSelection::default()
    };
    let request = || ListLettersRequest { selection: Some(selection.clone()), limit: 1 };
    let mut nodes = common.nodes()?;
    match nodes
        .ask(|it| async { DeadLettersClient::new(it).list_letters(request()).await })
        .await?
        .total
    {
        0 => Ok(()),
        _ => Err(Failure::failed(format!(
            "sink {sink} stays a shadow: it has not taken all changes; see `tidegate dlq list {export}`"
        ))),
    }
}

fn obstacle<'a>(shard: &'a Shard, sink: &str) -> Option<&'a str> {
    let lacks = shard.joined.get(sink).is_some_and(|it| it.lacks);
    let failure = shard.sink_failures.get(sink).or_else(|| shard.set_aside.get(sink));
    failure
        .map(String::as_str)
        .or(lacks.then_some("it lacks rows; `tidegate snapshot start` reads them"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_comments_however_it_lists_its_sinks() {
        let widen = |text| {
            edited(text, |name, table| drop((name == "jsonl").then(|| table.remove("percent"))))
                .unwrap()
        };
        let tables = "# ours\n[[sink]]\nkind = \"jsonl\" # files\npercent = 5\n\n[[sink]]\nname = \"b\"\nkind = \"jsonl\"\npercent = 7\n";
        assert_eq!(widen(tables), tables.replace("percent = 5\n", ""));
        assert_eq!(
            widen("sink = [{ percent = 5, kind = \"jsonl\" }]\n"),
            "sink = [{ kind = \"jsonl\" }]\n"
        );
    }
}
