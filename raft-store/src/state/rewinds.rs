//! The rewind of each export (adr/0026). How far it is follows from the checkpoints of its shards.

use std::collections::BTreeMap;

use tidegate_proto::v1::{
    Comparison, Outcome, Rewind, RewindCancel, RewindStart, Shard, VerifyEnd, VerifyOrder,
    VerifyStart,
};

use super::outcome::{Verdict, conflict, done};
use super::shards::no_export;
use super::{At, State};
use crate::keys::Row;

impl State {
    /// The rewind of this export, while changes are still to be appended for it.
    #[must_use]
    pub fn rewinding(&self, export_id: u64) -> Option<&Rewind> {
        let rewind = self.export(export_id)?.rewind.as_ref()?;
        let appends = |shard: &Shard| rewind.remaining(shard).next().is_some();
        (self.is_refilling(export_id) || self.shards_of(export_id).any(appends)).then_some(rewind)
    }

    /// Whether the histories of the export's rewind are still to be filled.
    #[must_use]
    pub fn is_refilling(&self, export_id: u64) -> bool {
        self.verifying(export_id).and_then(|it| it.order.as_ref()).is_some_and(|it| it.rewind != 0)
    }

    pub(super) fn check_not_rewinding(&self, export_id: u64) -> Result<(), Outcome> {
        let Some(export) = self.rewinding(export_id).and(self.export(export_id)) else {
            return Ok(());
        };
        Err(conflict(format!(
            "the export is being rewound; wait for that with `tidegate export rewind {} --show`, or end it \
             with --cancel",
            export.name
        )))
    }

    pub(super) fn start_rewind(&mut self, at: At, command: RewindStart) -> Verdict {
        let RewindStart { export_id, rewind, node } = command;
        let rewind = *rewind.unwrap_or_default();
        let export = self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let last = export.rewind.clone().unwrap_or_default();
        if (Rewind { started_ms: 0, ..last.clone() }) == rewind {
            return Ok(done());
        }
        self.check_not_rewinding(export_id)?;
        self.check_restored(export_id)?;
        if self.verifying(export_id).is_some() {
            return Err(conflict(format!(
                "the export is being verified; wait for that with `tidegate verify {} --show`, or end it \
                 with --cancel",
                export.name
            )));
        }
        let is_split = |it: &Shard| it.splitting && !it.has_ended();
        let has_changed =
            rewind.after.len() != export.shards as usize || self.shards_of(export_id).any(is_split);
        if rewind.number != last.number + 1 || has_changed {
            return Err(conflict(
                "another rewind was started, or a shard is being split; try again",
            ));
        }
        if !rewind.histories.is_empty() {
            let number = export.verification.as_ref().map_or(0, |it| it.number) + 1;
            let (sinks, scope) = (rewind.histories.clone(), rewind.scope.clone());
            let order =
                Some(VerifyOrder { sinks, scope, rewind: rewind.number, ..VerifyOrder::default() });
            self.start_verification(at, VerifyStart { export_id, number, order, node })?;
        }
        self.change_rewind(export_id, |it| *it = Rewind { started_ms: at.ms, ..rewind });
        Ok(done())
    }

    pub(super) fn cancel_rewind(&mut self, at: At, command: &RewindCancel) -> Verdict {
        let export_id = command.export_id;
        if self.rewinding(export_id).is_none_or(|it| it.number != command.number) {
            return Ok(done());
        }
        self.change_rewind(export_id, |it| it.canceled = true);
        match self.verifying(export_id).filter(|_| self.is_refilling(export_id)) {
            Some(refill) => {
                let (number, error) = (refill.number, "it was canceled".to_owned());
                self.end_verification(
                    at,
                    VerifyEnd { export_id, number, error, ..VerifyEnd::default() },
                )
            }
            None => Ok(done()),
        }
    }

    /// `error` concerns all histories.
    pub(super) fn end_refill(
        &mut self,
        export_id: u64,
        error: &str,
        sinks: &BTreeMap<String, Comparison>,
    ) {
        self.change_rewind(export_id, |rewind| {
            let why = |sink: &String| sinks.get(sink).map_or(error, |it| &it.error).to_owned();
            let all = rewind.histories.iter().map(|sink| (sink.clone(), why(sink)));
            rewind.failures = all.filter(|(_, why)| !why.is_empty()).collect();
        });
    }

    fn change_rewind(&mut self, export_id: u64, change: impl FnOnce(&mut Rewind)) {
        if let Some(export) = self.exports.get_mut(&export_id) {
            change(export.rewind.get_or_insert_default());
            self.touch(Row::Export(export_id));
        }
    }
}
