//! Taking the rows of an export out of one cluster, and putting them into another (adr/0027).

use tidegate_proto::v1::{
    Checkpoint, Export, ExportRestore, ExportRows, Outcome, Shard, ShardId, SinksReached,
    SnapshotState,
};

use super::outcome::{Verdict, conflict, created, done, exists, invalid};
use super::sinks::fill_in_lane;
use super::snapshots::progress;
use super::{At, State};
use crate::keys::Row;

impl State {
    /// All rows of an export, except its windows: its sinks have those.
    #[must_use]
    pub fn rows_of(&self, export: &Export) -> ExportRows {
        let (id, shards) = (export.id, || self.shards_of(export.id));
        ExportRows {
            export: Some(export.clone()),
            shards: shards().cloned().collect(),
            gaps: shards()
                .flat_map(|it| self.gaps_of(it.id.unwrap_or_default()))
                .cloned()
                .collect(),
            schemas: self.schemas_of(id).cloned().collect(),
            windows: Vec::new(),
            letters: self.letters_of_export(id).cloned().collect(),
            subscriptions: self.subscriptions_of(id).cloned().collect(),
            erasures: self.erasures_of(id).cloned().collect(),
        }
    }

    /// Fails while sinks of the export are ahead of its logs.
    pub(super) fn check_restored(&self, export_id: u64) -> Result<(), Outcome> {
        match self.shards_of(export_id).all(|it| it.ahead.is_empty()) {
            true => Ok(()),
            false => Err(conflict(
                "the export is being restored; try again when all its sinks get changes",
            )),
        }
    }

    pub(super) fn restore_export(&mut self, at: At, command: ExportRestore) -> Verdict {
        let rows = *command.rows.unwrap_or_default();
        let export = rows.export.ok_or_else(|| invalid("the command has no export"))?;
        if self.export_named(&export.name).is_some() {
            return Err(exists(format!("export {:?} exists already", export.name)));
        }
        let export_id = at.index;
        let own = |id: Option<ShardId>| ShardId { export_id, ..id.unwrap_or_default() };
        self.exports.insert(export_id, Export { id: export_id, version: at.index, ..export });
        self.touch(Row::Export(export_id));
        for mut gap in rows.gaps {
            let id = *gap.shard.insert(own(gap.shard));
            self.touch(Row::Gap(id, gap.number));
            self.gaps.insert((id, gap.number), gap);
        }
        for mut letter in rows.letters {
            let id = *letter.shard.insert(own(letter.shard));
            self.touch(Row::Letter(id, letter.number));
            self.letters.insert((id, letter.number), letter);
        }
        for shard in rows.shards {
            self.restore_shard(own(shard.id), shard);
        }
        for (number, schema) in (0..).zip(rows.schemas) {
            self.touch(Row::Schema(export_id, number));
            self.schemas.insert((export_id, number), schema);
        }
        for entry in rows.windows {
            let number = entry.window.as_ref().map_or(0, |it| it.number);
            self.touch(Row::Window(export_id, number));
            self.windows.insert((export_id, number), entry);
        }
        // New ones get the index of their entry as their id.
        for (id, mut subscription) in (1..).zip(rows.subscriptions) {
            subscription.id = u64::MAX - id;
            self.touch(Row::Subscription(export_id, subscription.id));
            self.subscriptions.insert((export_id, subscription.id), subscription);
        }
        for erasure in rows.erasures {
            self.touch(Row::Erasure(export_id, erasure.number));
            self.erasures.insert((export_id, erasure.number), erasure);
        }
        Ok(created(export_id))
    }

    fn restore_shard(&mut self, id: ShardId, mut shard: Shard) {
        shard.id = Some(id);
        if shard.joined.values().any(|it| it.lacks) && !shard.has_ended() {
            fill_in_lane(&mut shard);
        }
        let complete = progress(&shard).filter(|it| it.snapshot() == SnapshotState::Complete);
        let complete = complete.map(|it| it.round).filter(|round| *round == shard.round);
        self.shards.insert(id, shard);
        self.touch(Row::Shard(id));
        self.reopen_letters(id, None);
        if let Some(round) = complete {
            self.close_gaps(id, round);
        }
    }

    pub(super) fn reach_sinks(&mut self, at: At, command: &SinksReached) -> Verdict {
        let id = command.shard.unwrap_or_default();
        let shard = self.fenced_shard(id, command.epoch)?;
        if shard.ahead.first().is_none_or(|it| it.position != command.position) {
            return Ok(done());
        }
        let captured = shard.captured.clone().filter(|it| it.sequence == command.sequence);
        let captured = captured.ok_or_else(|| conflict("the log ends elsewhere"))?;
        for sink in shard.ahead.remove(0).sinks {
            shard.joined.entry(sink.clone()).or_default().after = captured.sequence;
            shard.set_aside.remove(&sink);
            let delivered = shard.delivered.entry(sink).or_default();
            let (records, bytes) = (delivered.records, delivered.bytes);
            *delivered =
                Checkpoint { records, bytes, kept_until_ms: 0, at_ms: at.ms, ..captured.clone() };
        }
        self.touch(Row::Shard(id));
        Ok(done())
    }
}
