//! The table of erasures (adr/0028). They stay when they have ended, as the record of that.

use tidegate_proto::v1::{Erasure, ErasureStart, ErasureStep, SinkErasure};

use super::outcome::{Verdict, created, done};
use super::shards::no_export;
use super::{At, State};
use crate::keys::Row;

impl State {
    /// The erasures of one export, oldest first.
    pub fn erasures_of(&self, export_id: u64) -> impl DoubleEndedIterator<Item = &Erasure> {
        self.erasures.range((export_id, 0)..=(export_id, u64::MAX)).map(|(_, it)| it)
    }

    /// Those of them that have not ended.
    pub fn erasing(&self, export_id: u64) -> impl Iterator<Item = &Erasure> {
        self.erasures_of(export_id).filter(|it| it.ended_ms == 0)
    }

    pub(super) fn start_erasure(&mut self, at: At, command: ErasureStart) -> Verdict {
        let (export_id, erasure) = (command.export_id, command.erasure.unwrap_or_default());
        self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let is_same = |it: &&Erasure| it.keys == erasure.keys && it.upto == erasure.upto;
        if let Some(known) = self.erasing(export_id).find(is_same) {
            return Ok(created(known.number));
        }
        // It would copy changes of the keys to the end of the log.
        self.check_not_rewinding(export_id)?;
        let number = self.erasures_of(export_id).next_back().map_or(0, |it| it.number) + 1;
        self.erasures.insert((export_id, number), Erasure { number, started_ms: at.ms, ..erasure });
        self.touch(Row::Erasure(export_id, number));
        Ok(created(number))
    }

    pub(super) fn advance_erasures(&mut self, at: At, step: &ErasureStep) -> Verdict {
        for number in &step.numbers {
            let open =
                self.erasures.get_mut(&(step.export_id, *number)).filter(|it| it.ended_ms == 0);
            let Some(erasure) = open else { continue };
            // A node that was replaced may check late, and see sinks that are partly erased.
            if !erasure.is_checked() {
                erasure.spooled.clone_from(&step.spooled);
                erasure.refused.clone_from(&step.refused);
            }
            for (known, more) in [
                (&mut erasure.truncated, &step.truncated),
                (&mut erasure.compacted, &step.compacted),
            ] {
                known.extend(more);
                known.sort_unstable();
                known.dedup();
            }
            for (sink, now) in &step.sinks {
                let known = erasure.sinks.entry(sink.clone()).or_default();
                *known = SinkErasure { changes: known.changes.max(now.changes), ..now.clone() };
            }
            if step.ends || !erasure.refused.is_empty() {
                erasure.ended_ms = at.ms.max(1);
            }
            self.touch(Row::Erasure(step.export_id, *number));
        }
        Ok(done())
    }

    pub(super) fn delete_erasures(&mut self, export_id: u64) {
        for number in Vec::from_iter(self.erasures_of(export_id).map(|it| it.number)) {
            self.erasures.remove(&(export_id, number));
            self.touch(Row::Erasure(export_id, number));
        }
    }
}
