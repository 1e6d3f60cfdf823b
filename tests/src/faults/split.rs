//! A shard that is split under load, and its children.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tidegate_proto::v1::{Progress, Shard};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};
use tonic::async_trait;

use super::arena::{TIMEOUT, snapshot_is_read};
use super::exports::jsonl_folder;
use super::{Arena, Fault};
use crate::Outcome;
use crate::certificates;
use crate::oracle::{Account, ClusterView, Totals};

/// How many shards an export has after one of its two was split.
const SHARDS: usize = 4;
/// The shard that is split.
const PARENT: &str = "slots-00-31";

/// An export of the bank, one shard of which was split. It is kept until the next split or the end
/// of the run, so that the faults in between also hit a shard that has ended. Then its sink, and a
/// new subscriber, must have every change there ever was.
#[derive(Debug, Default)]
pub(super) struct SplitExport {
    /// How many of these exports there were so far.
    number: usize,
    exists: bool,
    may_rewind: bool,
}

impl SplitExport {
    /// How many shards it adds to those of the permanent exports.
    pub(super) fn shards(&self) -> usize {
        if self.exists { SHARDS } else { 0 }
    }

    /// Whether changes that were lost with all copies may arrive again in it.
    pub(super) fn set_may_rewind(&mut self, may: bool) {
        self.may_rewind |= may;
    }

    fn name(&self) -> String {
        format!("split-{}", self.number)
    }

    /// Its shards, as a node reported them.
    fn of(&self, view: &ClusterView) -> Vec<Shard> {
        let name = self.name();
        let id = view.status.exports.iter().find(|export| export.name == name).map(|it| it.id);
        let shards = view.shards.iter().filter(|shard| shard.id.map(|it| it.export_id) == id);
        shards.cloned().collect()
    }
}

impl Arena {
    /// The shards of the exports that exist for the whole run. Only these have every sink.
    pub(super) fn permanent_shards(&self) -> Vec<Shard> {
        let view = self.watch.cluster();
        let split: Vec<_> = self.split_export.of(&view).iter().map(|shard| shard.id).collect();
        view.shards.into_iter().filter(|shard| !split.contains(&shard.id)).collect()
    }

    async fn split_shard(&mut self) -> Outcome<()> {
        self.split_export =
            SplitExport { number: self.split_export.number + 1, ..SplitExport::default() };
        let (name, endpoint) = (self.split_export.name(), self.world.documents.endpoint());
        let folder = jsonl_folder(&self.world).join(&name);
        self.world.cluster.apply(&format!(
            "name = \"{name}\"\n[source]\nkind = \"embedded\"\nendpoint = \"{endpoint}\"\nshards = 2\n\
             [[sink]]\nname = \"jsonl\"\nkind = \"jsonl\"\npath = \"{}\"\n",
            folder.display()
        ));
        let is_read = |it: &Self| {
            let shards = it.split_export.of(&it.watch.cluster());
            shards.len() == 2 && shards.iter().all(snapshot_is_read)
        };
        self.until("the snapshot of the export to split is captured", is_read).await?;
        self.cli_with_timeout(&["shard", "split", &format!("{name}/{PARENT}")]).await?;
        self.split_export.exists = true;
        Ok(())
    }

    /// Checks that every change of the export has arrived, and deletes it. Does nothing if there is
    /// none.
    pub(super) async fn finish_split(&mut self) -> Outcome<()> {
        if !self.split_export.exists {
            return Ok(());
        }
        let name = self.split_export.name();
        let before = self.split_export.of(&self.watch.cluster());
        let before: BTreeMap<_, _> = before.iter().map(|it| (it.id, it.last_captured())).collect();
        let is_delivered = |it: &Self| {
            it.split_export.of(&it.watch.cluster()).iter().all(|shard| {
                let delivered = shard.delivered.get("jsonl").map_or(0, |it| it.sequence);
                before.get(&shard.id).is_some_and(|before| delivered >= *before)
            })
        };
        self.until("the sink has all of a split shard and its children", is_delivered).await?;
        let (written, end) = (self.teller.accounts()?, Instant::now() + TIMEOUT);
        let tail = ["feed", "tail", &name, "--from", "earliest", "--until-now", "--format", "json"];
        let may_rewind = self.split_export.may_rewind;
        while let Err(why) = complete(&self.cli_with_timeout(&tail).await?, &written, may_rewind) {
            self.check()?;
            if Instant::now() > end {
                return Err(format!("the feed of {name} from the earliest change: {why}").into());
            }
            sleep(Duration::from_secs(1)).await;
        }
        self.cli_with_timeout(&["--yes", "export", "delete", &name]).await?;
        let is_gone = |it: &Self| {
            let nodes = 0..it.world.size();
            nodes.into_iter().all(|node| it.split_export.of(&it.watch.view_of(node)).is_empty())
        };
        self.until("the export is deleted", is_gone).await?;
        self.split_export.exists = false;
        Ok(())
    }

    /// Like [`Arena::cli`], for a command that might never end.
    async fn cli_with_timeout(&self, arguments: &[&str]) -> Outcome<String> {
        let cluster = &self.world.cluster;
        let mut command = Command::new(cluster.binaries().join("tidegate"));
        command.args(["--endpoint", &cluster.endpoints()]).args(arguments);
        command.envs(certificates::environment(&cluster.endpoints()));
        let ended = timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
        let what = arguments.join(" ");
        let output = ended.await.map_err(|_| format!("`{what}` did not end"))??;
        if output.status.success() {
            return Ok(String::from_utf8(output.stdout)?);
        }
        Err(format!("`{what}`: {}", String::from_utf8_lossy(&output.stderr)).into())
    }
}

/// Fails unless the versions of each account are consecutive and reach the last that was written.
fn complete(lines: &str, written: &Totals, may_rewind: bool) -> Outcome<()> {
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    for line in lines.lines() {
        let change: Value = serde_json::from_str(line)?;
        if change["operation"] == "gap" {
            continue;
        }
        let account = Account::read(&change["document"]).ok_or("a document is not an account")?;
        let key = change["key"].as_str().ok_or("a change without a key")?.to_owned();
        let (version, before) = (account.version, last.get(&key).copied());
        if !may_rewind && before.is_some_and(|before| version != before + 1) {
            return Err(format!("{key}: version {version} came after {before:?}").into());
        }
        last.insert(key, version);
    }
    for (key, account) in written {
        let last = last.get(key).copied().unwrap_or(0);
        if last < account.version {
            return Err(format!("{key} ends at version {last} of {}", account.version).into());
        }
    }
    Ok(())
}

/// Splits a shard.
pub(super) struct Split;

#[async_trait]
impl Fault for Split {
    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }

    async fn inject(&mut self, arena: &mut Arena) -> Outcome<String> {
        arena.finish_split().await?;
        arena.split_shard().await?;
        Ok(format!("split {PARENT} of {}", arena.split_export.name()))
    }

    async fn heal(&mut self, _: &mut Arena) -> Outcome<()> {
        Ok(())
    }

    async fn proof(&self, arena: &Arena) -> Outcome<String> {
        let shards = arena.split_export.of(&arena.watch.cluster());
        let is_child = |shard: &&Shard| {
            let spec = shard.spec.as_ref();
            spec.is_some_and(|spec| spec.parents == [PARENT]) && shard.anchor.is_some()
        };
        let children = shards.iter().filter(is_child).count();
        let progress = |shard: &Shard| shard.captured.clone()?.progress;
        let ended = |progress: &Progress| progress.ended;
        let ended = shards.iter().filter_map(progress).filter(ended).count();
        match (ended, children) {
            (1, 2) => Ok("it has ended, and its two children are read".to_owned()),
            _ => Err(format!("{ended} shards have ended, and {children} children are read").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feed_with_missing_versions_is_not_complete() {
        let line = |version: u64| {
            let document = format!(r#"{{"balance":1,"version":{version},"transfer":1}}"#);
            format!("{{\"operation\":\"update\",\"key\":\"a\",\"document\":{document}}}\n")
        };
        let written = Account { balance: 1, version: 4, transfer: 1 };
        let written = Totals::from([("a".to_owned(), written)]);
        let why = |versions: &[u64], may_rewind| {
            let lines: String = versions.iter().copied().map(line).collect();
            complete(&lines, &written, may_rewind).map_err(|why| why.to_string())
        };
        assert_eq!(why(&[2, 3, 4, 5], false), Ok(()), "begins with the snapshot");
        assert!(why(&[2, 3], false).unwrap_err().contains("ends at version 3 of 4"));
        assert!(why(&[2, 4], false).unwrap_err().contains("version 4 came after Some(2)"));
        assert_eq!(why(&[2, 3, 2, 3, 4], true), Ok(()), "read again");
        assert!(why(&[], true).is_err(), "nothing arrived");
    }
}
