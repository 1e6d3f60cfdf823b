//! The verification of each export, and how far its sinks are verified (adr/0025). Keys that differ are
//! not here, but on the node that has found them.

use tidegate_proto::v1::{Comparison, ShardId, Verification, VerifyEnd, VerifyMove, VerifyStart};

use super::outcome::{Verdict, conflict, done};
use super::shards::no_export;
use super::{At, State};
use crate::keys::Row;

impl State {
    /// The verification of this export, while it runs.
    #[must_use]
    pub fn verifying(&self, export_id: u64) -> Option<&Verification> {
        self.export(export_id)?.verification.as_ref().filter(|it| it.ended_ms == 0)
    }

    pub(super) fn start_verification(&mut self, at: At, command: VerifyStart) -> Verdict {
        let VerifyStart { export_id, number, order, node } = command;
        let captured = self.shards_of(export_id).map(|it| it.captured.as_ref());
        let held = captured.map(|at| at.map_or(0, |at| at.sequence)).collect();
        let is_running = self.verifying(export_id).is_some();
        let export = self.exports.get_mut(&export_id).ok_or_else(|| no_export(export_id))?;
        let last = export.verification.clone().unwrap_or_default();
        if last.number == number && last.order == order {
            return Ok(done());
        }
        if is_running || number != last.number + 1 {
            return Err(conflict(format!(
                "another verification was started; follow it with `tidegate verify {} --show`, or \
                 end it with --cancel",
                export.name
            )));
        }
        let is_whole = order.as_ref().is_none_or(|it| it.sinks.is_empty() && it.scope.is_none());
        export.verification = Some(Verification {
            number,
            order,
            node,
            started_ms: at.ms,
            held,
            whole_ms: if is_whole { at.ms } else { last.whole_ms },
            ..Verification::default()
        });
        self.touch(Row::Export(export_id));
        Ok(done())
    }

    pub(super) fn move_verification(&mut self, command: &VerifyMove) -> Verdict {
        if let Some(running) = self.running(command.export_id, command.number) {
            running.node = command.node;
            self.touch(Row::Export(command.export_id));
        }
        Ok(done())
    }

    pub(super) fn end_verification(&mut self, at: At, command: VerifyEnd) -> Verdict {
        let VerifyEnd { export_id, number, node, version, error, sinks, through_ms, equal } =
            command;
        let current = self.export(export_id).ok_or_else(|| no_export(export_id))?.version;
        let Some(running) = self.running(export_id, number) else { return Ok(done()) };
        if node != 0 && (node, version) != (running.node, current) {
            return Err(conflict("the verification has moved, or the export has changed"));
        }
        let (ended_ms, held) = (at.ms.max(1), Vec::new());
        if let Some(rewind) = running.order.as_ref().map(|it| it.rewind).filter(|it| *it != 0) {
            let why =
                format!("it was rewind {rewind}, which compares histories only with the spool");
            *running = Verification { ended_ms, error: why, held, ..running.clone() };
            self.end_refill(export_id, &error, &sinks);
            return Ok(done());
        }
        *running = Verification { ended_ms, error, sinks, through_ms, held, ..running.clone() };
        let Some(export) = self.exports.get_mut(&export_id) else { return Ok(done()) };
        for (sink, shards) in equal {
            let shards = shards.indexes.into_iter().map(|index| ShardId { export_id, index });
            let names = shards.filter_map(|id| self.shards.get(&id)).map(|it| it.name().to_owned());
            let found = export.verification.as_ref().and_then(|it| it.sinks.get(&sink));
            let verified = export.verified.entry(sink).or_default();
            verified.unrepaired = found.map_or(0, Comparison::unrepaired);
            verified.shards.extend(names.map(|it| (it, through_ms)));
        }
        self.touch(Row::Export(export_id));
        Ok(done())
    }

    fn running(&mut self, export_id: u64, number: u64) -> Option<&mut Verification> {
        let last = self.exports.get_mut(&export_id)?.verification.as_mut();
        last.filter(|it| it.number == number && it.ended_ms == 0)
    }
}
