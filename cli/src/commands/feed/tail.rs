//! `tidegate feed tail`.

use std::path::PathBuf;

use serde_json::Value;
use tidegate_proto::v1::subscribe_start::From;
use tidegate_proto::v1::{
    FeedFormat, Operation, Shard, ShardId, SubscribeResponse, SubscribeStart,
};
use tidegate_proto::{Sequence, Token};
use tokio::signal::unix::{SignalKind, signal};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::commands::feed::matches::Matches;
use crate::commands::feed::subscription::Subscription;
use crate::commands::feed::token::{self, StartAt};
use crate::commands::feed::{LineFormat, Op, TailArgs};
use crate::failure::{Failure, FailureKind, Result};
use crate::hex;
use crate::output;

/// Prints changes until the feed ends, standard output is closed, or a signal arrives; then
/// prints the token to continue with to standard error.
pub(super) async fn run(args: TailArgs, common: &Common) -> Result<()> {
    let endpoints = common.nodes()?;
    let mut cluster = Cluster::new(endpoints.clone());
    let shards = shard_names(&args, &mut cluster).await?;
    let from = from(&args, &mut cluster).await?;
    let mut printed = Printed::new(&from, args.token_file.clone());
    let mut matches = Matches::new(&args);
    let start = start(&args, from, shards);
    let mut subscription = Subscription::new(endpoints, start);
    let mut stopped = std::pin::pin!(stopped());
    let outcome = loop {
        let response = tokio::select! {
            biased;
            () = &mut stopped => break Ok(()),
            response = subscription.next() => match response {
                Ok(Some(response)) => response,
                Ok(None) => break Ok(()),
                Err(failure) => break Err(failure),
            },
        };
        let outcome = print(&response, args.format).and_then(|()| printed.advance(&response));
        if let Err(failure) = outcome {
            break Err(failure);
        }
        if let Some(note) = matches.count(&response) {
            output::note(&note);
        }
        subscription.done(&response).await;
    };
    if let Some(note) = matches.finish() {
        output::note(&note);
    }
    subscription.leave().await;
    printed.report();
    outcome
}

/// The position up to which changes were printed.
struct Printed {
    token: Option<Vec<u8>>,
    file: Option<PathBuf>,
}

impl Printed {
    fn new(from: &From, file: Option<PathBuf>) -> Self {
        let token = match from {
            From::Token(token) => Some(token.to_vec()),
            From::Earliest(_) | From::Latest(_) => None,
        };
        Self { token, file }
    }

    /// To be called once the lines of `response` are flushed.
    fn advance(&mut self, response: &SubscribeResponse) -> Result<()> {
        self.token = Some(response.token.to_vec()).filter(|token| !token.is_empty());
        match &self.file {
            Some(file) => token::save(file, &response.token),
            None => Ok(()),
        }
    }

    fn report(&self) {
        if let Some(token) = &self.token {
            output::note(&format!("token: {}", hex::encode(token)));
        }
    }
}

/// The names of the shards to print: a feed does not accept ids.
async fn shard_names(args: &TailArgs, cluster: &mut Cluster) -> Result<Vec<String>> {
    let shards = args.shard.iter().map(|it| it.clone().within(&args.export));
    let wanted = shards.collect::<Result<Vec<_>>>()?;
    if wanted.iter().all(|it| it.parse::<ShardId>().is_err()) {
        return Ok(wanted);
    }
    let shards = cluster.shards(&args.export).await?.shards;
    Ok(wanted.into_iter().map(|it| name_of(it, &shards)).collect())
}

/// The name of the shard with this id; other text is unchanged, as it is a name already.
fn name_of(text: String, shards: &[Shard]) -> String {
    let found = shards.iter().find(|it| it.id.unwrap_or_default().to_string() == text);
    found.map_or(text, |shard| shard.name().to_owned())
}

/// Where to start. `latest` is resolved to a token here, so that no change is missing if the
/// connection is lost before the first response.
async fn from(args: &TailArgs, cluster: &mut Cluster) -> Result<From> {
    let saved = args.token_file.as_deref().map(token::load).transpose()?.flatten();
    if let Some(token) = saved {
        return Ok(From::Token(token.into()));
    }
    let default = if args.until_now || args.subscription.is_some() {
        StartAt::Earliest
    } else {
        StartAt::Latest
    };
    match args.from.clone().unwrap_or(default) {
        StartAt::Earliest => Ok(From::Earliest(true)),
        StartAt::Token(token) => Ok(From::Token(token.into())),
        // A feed of windows has its first response, and so a token, with the next window.
        StartAt::Latest if args.sealed || args.subscription.is_some() => Ok(From::Latest(true)),
        StartAt::Latest => match latest(&args.export, cluster).await {
            // Who may only read this feed cannot ask how far its shards are.
            Err(failure) if failure.kind() == FailureKind::Denied => Ok(From::Latest(true)),
            token => Ok(From::Token(token?.into())),
        },
    }
}

async fn latest(name: &str, cluster: &mut Cluster) -> Result<Vec<u8>> {
    let export = cluster.export(name).await?;
    let shards = cluster.shards(name).await?.shards;
    let captured = shards.iter().map(|shard| {
        let at = shard.last_captured();
        (shard.id.unwrap_or_default().index, Sequence(at))
    });
    let sequences = captured.collect();
    let cluster_id = cluster.status().await?.cluster_id;
    Ok(Token { cluster_id, export_id: export.id, sequences }.encode())
}

fn start(args: &TailArgs, from: From, shards: Vec<String>) -> SubscribeStart {
    SubscribeStart {
        export: args.export.clone(),
        from: Some(from),
        format: FeedFormat::Json.into(),
        shards,
        collections: args.collection.clone(),
        operations: args.op.iter().map(|op| Operation::from(*op).into()).collect(),
        until_now: args.until_now,
        sealed: args.sealed,
        condition: args.condition.clone().unwrap_or_default(),
        subscription: args.subscription.clone().unwrap_or_default(),
        ..SubscribeStart::default()
    }
}

impl std::convert::From<Op> for Operation {
    fn from(op: Op) -> Self {
        match op {
            Op::Insert => Self::Insert,
            Op::Update => Self::Update,
            Op::Delete => Self::Delete,
            Op::Snapshot => Self::Snapshot,
            Op::Upsert => Self::Upsert,
            Op::Gap => Self::Gap,
        }
    }
}

fn print(response: &SubscribeResponse, format: LineFormat) -> Result<()> {
    let window = response.window.as_ref();
    match format {
        LineFormat::Json => {
            output::lines(&response.json)?;
            output::lines(window.map(|it| serde_json::json!({ "window": it }).to_string()))
        }
        LineFormat::Compact => {
            let shard = &response.shard;
            let lines = response.json.iter().map(|json| compact(shard, json));
            output::lines(lines.collect::<Result<Vec<_>>>()?)?;
            output::lines(window.map(|it| format!("end of window {}", it.number)))
        }
    }
}

/// `SHARD SEQUENCE operation collection key document`, the last two as JSON.
fn compact(shard: &str, json: &[u8]) -> Result<String> {
    let change: Value = serde_json::from_slice(json).map_err(|_| {
        Failure::failed(
            "the node sent a change that is not valid JSON; use a `tidegate` of its version",
        )
    })?;
    let word = |key: &str| match change.get(key) {
        None => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    let json = |key: &str| change.get(key).map(Value::to_string).unwrap_or_default();
    let line = format!(
        "{shard} {} {:8} {} {} {}",
        word("sequence"),
        word("operation"),
        word("collection"),
        json("key"),
        change.get("error").map_or_else(
            || json("document"),
            |error| format!("{} error: {error}", json("document"))
        )
    );
    Ok(line.trim_end().to_owned())
}

/// Completes with the first SIGINT or SIGTERM.
async fn stopped() {
    let (Ok(mut int), Ok(mut term)) =
        (signal(SignalKind::interrupt()), signal(SignalKind::terminate()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = int.recv() => {}
        _ = term.recv() => {}
    }
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::ShardSpec;

    use super::*;

    #[test]
    fn an_id_becomes_the_name_of_its_shard() {
        let spec = ShardSpec { name: "slots-00-15".to_owned(), ..ShardSpec::default() };
        let id = ShardId { export_id: 5, index: 0 };
        let shards = [Shard { id: Some(id), spec: Some(spec), ..Shard::default() }];
        for (text, name) in [("5/0", "slots-00-15"), ("slots-16-31", "slots-16-31")] {
            assert_eq!(name_of(text.to_owned(), &shards), name);
        }
    }

    #[test]
    fn a_compact_line_keeps_numbers_exact() {
        let json = br#"{"sequence":7,"operation":"insert","collection":"items","key":"a b",
            "document":{"n":12345678901234567890123456789.10}}"#;
        let line = compact("s0", json).unwrap();
        let wanted = r#"s0 7 insert   items "a b" {"n":12345678901234567890123456789.10}"#;
        assert_eq!(line, wanted);
    }

    #[test]
    fn a_delete_has_no_document() {
        let json = br#"{"sequence":8,"operation":"delete","collection":"items","key":"k"}"#;
        assert_eq!(compact("s0", json).unwrap(), r#"s0 8 delete   items "k""#);
        assert!(compact("s0", b"{").is_err());
    }
}
