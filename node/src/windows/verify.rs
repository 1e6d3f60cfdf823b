//! Compares the record of a window with the spool, and with what each sink has published.

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::{self, Findings, Manifest, Publisher};
use tidegate_proto::Frame;
use tidegate_proto::v1::{
    Check, Counts, Export, Publication, ShardId, Window, WindowEntry, WindowShard,
};
use tidegate_proto::window::Counter;

use crate::config::ExportSpec;
use crate::roles::Context;
use crate::windows::{publication, sink_of};

/// The most damage that one check names.
const NAMED_MAX: usize = 20;

/// Reads the windows of one export.
pub(crate) struct Verifier {
    pub(crate) context: Context,
    pub(crate) export: Export,
}

impl Verifier {
    /// From the cluster, or else from the manifests of the sinks. Fails only if no sink has it and one
    /// cannot be read.
    pub(crate) async fn entry(&self, number: u64) -> Result<Option<WindowEntry>> {
        let kept =
            self.context.control.read(|state| state.window_entry(self.export.id, number).cloned());
        if kept.is_some() {
            return Ok(kept);
        }
        let (mut entry, mut failure) = (WindowEntry::default(), Ok(None));
        for sink in self.export.sinks.iter().map(|it| &it.name) {
            match self.manifest(sink, number).await {
                Ok((publisher, Some(manifest))) => {
                    entry.window.get_or_insert_with(|| manifest.window().clone());
                    entry.sinks.insert(sink.clone(), publication(&*publisher, &manifest));
                }
                Ok((_, None)) => {}
                Err(error) => failure = Err(error),
            }
        }
        if entry.window.is_some() { Ok(Some(entry)) } else { failure }
    }

    /// The record is whole, and follows the one before.
    pub(crate) async fn record(&self, window: &Window) -> Check {
        let before = self.entry(window.number - 1).await.ok().flatten().and_then(|it| it.window);
        let mut damage = Vec::new();
        damage.extend(
            (window.hash != window.computed_hash()).then(|| "its hash is wrong".to_owned()),
        );
        let is_broken = before.as_ref().is_some_and(|it| it.hash != window.previous);
        damage.extend(is_broken.then(|| "it does not follow the record before".to_owned()));
        let checked =
            if before.is_some() { "its hash, and its link to the one before" } else { "its hash" };
        check("record", Ok(Findings { checked: checked.to_owned(), damage }))
    }

    /// Counts and hashes the window's changes again, as far as they are retained.
    pub(crate) async fn spool(&self, window: &Window) -> Check {
        check("spool", self.compare_spool(window).await)
    }

    async fn compare_spool(&self, window: &Window) -> Result<Findings> {
        let (mut damage, mut changes, mut gone) = (Vec::new(), 0, 0);
        for (index, range) in (0..).zip(&window.shards).filter(|(_, it)| it.after < it.upto) {
            let recorded = Counts { late: 0, ..range.counts.clone().unwrap_or_default() };
            match self.count(ShardId { export_id: self.export.id, index }, range).await {
                Err(error) if error.kind() == ErrorKind::Gone => gone += recorded.changes(),
                Ok(found) if found == recorded => changes += found.changes(),
                Ok(_) => {
                    damage.push(format!("shard {} has other changes than recorded", range.name));
                }
                Err(error) => return Err(error),
            }
        }
        let gone =
            if gone > 0 { format!("; {gone} are no longer retained") } else { String::new() };
        Ok(Findings { checked: format!("{changes} changes{gone}"), damage })
    }

    /// `published` is what the cluster has recorded, if it knows.
    pub(crate) async fn sink(
        &self,
        sink: &str,
        window: &Window,
        published: Option<&Publication>,
    ) -> Check {
        let name = format!("sink {sink}");
        if let Some(skipped) = published.map(|it| &it.skipped).filter(|it| !it.is_empty()) {
            let detail = format!("not published, as {skipped}; a later window has its changes");
            return Check {
                name,
                passed: false,
                detail,
                remedy: "use the next one that is".to_owned(),
            };
        }
        check(&name, self.compare_sink(sink, window, published).await)
    }

    async fn compare_sink(
        &self,
        sink: &str,
        window: &Window,
        published: Option<&Publication>,
    ) -> Result<Findings> {
        let (mut publisher, manifest) = self.manifest(sink, window.number).await?;
        let place = publisher.place(window.number);
        let Some(manifest) = manifest else {
            let why = if published.is_some() { "is missing" } else { "is not published" };
            return Ok(Findings { damage: vec![format!("{place} {why}")], ..Findings::default() });
        };
        let mut findings = publisher.verify(&manifest).await?;
        if manifest.window() != window || published.is_some_and(|it| it.hash != manifest.hash()) {
            findings.damage.insert(0, format!("{place} is not what was published"));
        }
        Ok(findings)
    }

    async fn manifest(
        &self,
        sink: &str,
        number: u64,
    ) -> Result<(Box<dyn Publisher>, Option<Manifest>)> {
        let spec =
            ExportSpec::parse(&self.export.spec)?.sinks()?.into_iter().find(|it| it.name == sink);
        let spec =
            spec.ok_or_else(|| Error::new(ErrorKind::Config, "the export has no such sink"))?;
        let of = sink_of(&self.context.control, &self.export, sink);
        let mut publisher = sinks::parse(&spec)?.settings().publisher(&of).await?;
        let manifest = publisher.manifest(number).await?;
        Ok((publisher, manifest))
    }

    async fn count(&self, shard: ShardId, range: &WindowShard) -> Result<Counts> {
        let mut frames = self.context.exchange.frames(shard, range.after..range.upto);
        let mut counter = Counter::new(Counts::default(), 0);
        while let Some(frames) = frames.next().await? {
            let is_in = |it: &&Frame| it.first().0 > range.after && it.last().0 <= range.upto;
            for frame in frames.iter().filter(is_in) {
                counter.add_batch(frame.first(), &frame.decode()?)?;
                tokio::task::yield_now().await;
            }
        }
        Ok(counter.finish())
    }
}

fn check(name: &str, found: Result<Findings>) -> Check {
    let (passed, detail, remedy) = match found {
        Ok(Findings { checked, damage }) if damage.is_empty() => (true, checked, ""),
        Ok(Findings { mut damage, .. }) => {
            let more = damage.len().saturating_sub(NAMED_MAX);
            damage.truncate(NAMED_MAX);
            damage.extend((more > 0).then(|| format!("and {more} more")));
            (false, damage.join("; "), "restore it from a backup, or fill another location")
        }
        Err(error) => (false, error.to_string(), "fix what the detail names, then try again"),
    };
    Check { name: name.to_owned(), passed, detail, remedy: remedy.to_owned() }
}
