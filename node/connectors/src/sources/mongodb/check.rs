//! What `plan` and `doctor` find out about a deployment.

use mongodb::bson::rawdoc;
use tidegate_proto::v1::Check;

use super::client::Client;
use super::oplog::Oplog;
use super::pipeline::Pipeline;
use super::selection::Selection;
use super::{Mongodb, catalog};
use crate::bson::Document;
use crate::error::Result;
use crate::kit::matches;

/// A shorter oplog does not last through a night.
const WINDOW_HOURS_MIN: f64 = 24.0;

pub(super) async fn all(source: &Mongodb) -> Vec<Check> {
    let (client, server) = match connect(source).await {
        Ok(connected) => connected,
        Err(error) => return vec![check("connection", Err(error))],
    };
    vec![
        check("connection", Ok(server)),
        check("change stream", stream(&client, &source.selection).await),
        check("collections", collections(&client, &source.selection).await),
        check("oplog", oplog(&client).await),
    ]
}

/// An error ends with its remedy.
fn check(name: &str, outcome: Result<String>) -> Check {
    let name = name.to_owned();
    let text = match outcome {
        Ok(detail) => return Check { name, passed: true, detail, remedy: String::new() },
        Err(error) => error.to_string(),
    };
    let (detail, remedy) = text.rsplit_once("; ").unwrap_or((&text, "see the server's log"));
    Check { name, passed: false, detail: detail.to_owned(), remedy: remedy.to_owned() }
}

async fn connect(source: &Mongodb) -> Result<(Client, String)> {
    let client = source.connector.client().await?;
    let sharded = if client.hello().await?.is_sharded { ", sharded" } else { "" };
    let build = client.run("get the version", "admin", rawdoc! { "buildInfo": 1 }).await?;
    let version = Document::new(&build)?.get("version").text().unwrap_or("of unknown version");
    Ok((client, format!("MongoDB {version}{sharded}")))
}

async fn stream(client: &Client, selection: &Selection) -> Result<String> {
    let updates = match Pipeline::probe(client, selection).await?.0 {
        Pipeline::Split => ", unless their collection has changeStreamPreAndPostImages",
        Pipeline::Images => {
            ", unless they have images; this server cannot split events over 16 MiB"
        }
        Pipeline::Plain => "; this server has no images",
    };
    Ok(format!("one cursor reads the oplog, and updated documents are looked up by _id{updates}"))
}

async fn collections(client: &Client, selection: &Selection) -> Result<String> {
    let catalog = catalog::list(client, selection).await?;
    let names = &catalog.collections;
    let mut notes = vec![format!("{} selected; a snapshot reads each once, by _id", names.len())];
    for pattern in &selection.include {
        if !names.iter().any(|name| matches(pattern, name)) {
            notes
                .push(format!("warning: {pattern:?} matches nothing in {} yet", selection.shard()));
        }
    }
    if !catalog.left_out.is_empty() {
        let names = catalog.left_out.join(", ");
        notes.push(format!("warning: not exported, for lack of a change stream: {names}"));
    }
    Ok(notes.join("; "))
}

async fn oplog(client: &Client) -> Result<String> {
    let Some(oplog) = Oplog::read(client).await? else {
        return Ok(
            "warning: the headroom is unknown; it takes a replica set, and the role read on \
                   the database local"
                .to_owned(),
        );
    };
    let hours = oplog.window_ms as f64 / 3.6e6;
    let warning =
        "; warning: after a longer outage, all rows are read again. See replSetResizeOplog";
    let warning = if hours < WINDOW_HOURS_MIN { warning } else { "" };
    Ok(format!("keeps about {hours:.1} hours at its current rate{warning}"))
}
