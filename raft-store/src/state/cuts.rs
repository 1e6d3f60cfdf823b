//! Cuts: decided for all shards of an export, marked by each, and then sealed or given up.
//!
//! One cut is open at a time. Marks arrive with captured checkpoints.

use tidegate_proto::v1::{
    Counts, CutMark, Export, LeaveOut, Lineage, OpenCut, Shard, Tally, Window, WindowCut,
    WindowShard, Windowing,
};

use super::outcome::{Verdict, conflict, done, invalid};
use super::shards::{all_of, no_export};
use super::snapshots::progress;
use super::{At, State};
use crate::keys::Row;

/// The key of `Shard.left_out` for a reader.
pub(super) const READER: &str = "";
/// A record lists this many caveats, and counts the others.
const CAVEATS_MAX: usize = 16;
/// A cut is decided ahead of its time, so no shard holds it back before this long after that.
const OVERDUE_MS: i64 = 5000;

impl State {
    /// `None` unless the export's file asks for windows.
    #[must_use]
    pub fn windowing(&self, export_id: u64) -> Option<&Windowing> {
        self.export(export_id)?.windowing.as_ref().filter(|it| it.enabled)
    }

    /// Why no cut can be decided now, apart from an open one.
    #[must_use]
    pub fn cut_waits(&self, export_id: u64) -> Option<String> {
        if self.shards_of(export_id).next().is_none() {
            return Some("the export's shards are not discovered yet".to_owned());
        }
        self.shards_of(export_id).find_map(delays_cuts)
    }

    /// The shards that the open cut waits for.
    pub fn unmarked(&self, export_id: u64) -> impl Iterator<Item = &Shard> {
        let open = self.windowing(export_id).filter(|it| it.open.is_some()).map(|it| it.cuts);
        self.shards_of(export_id).filter(move |shard| {
            let is_excused = is_finished(shard) || shard.left_out.contains_key(READER);
            open.is_some_and(|cut| mark(shard, cut).is_none()) && !is_excused
        })
    }

    pub(super) fn open_cut(&mut self, at: At, command: &WindowCut) -> Verdict {
        let WindowCut { export_id, cut, at_ms, due_ms } = *command;
        self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let known = self.windowing(export_id).ok_or_else(|| {
            conflict("the export has no windows; add a table [window] to its file")
        })?;
        if cut <= known.cuts {
            return Ok(done());
        }
        if known.open.is_some_and(|open| open.at_ms <= at_ms) || cut != known.cuts + 1 {
            return Err(conflict("another cut is open; wait until its window is sealed"));
        }
        if let Some(why) = self.cut_waits(export_id) {
            return Err(conflict(format!("no window can be cut yet: {why}")));
        }
        self.change_windowing(export_id, |it| {
            (it.cuts, it.open) = (cut, Some(OpenCut { at_ms, due_ms }));
        });
        self.seal_if_marked(at, export_id);
        Ok(done())
    }

    pub(super) fn leave_out(&mut self, at: At, command: &LeaveOut) -> Verdict {
        let id = command.shard.unwrap_or_default();
        let (shard, export) = self.shard_and_export(id)?;
        if command.reason.trim().is_empty() {
            return Err(invalid("give a reason: it goes into the record of each window"));
        }
        let open = self.windowing(export.id).and_then(|it| it.open);
        let is_overdue = open.is_some_and(|it| at.ms >= it.due_ms.saturating_add(OVERDUE_MS));
        let is_read_late = self.windowing(export.id).is_some()
            && (delays_cuts(shard).is_some()
                || (is_overdue && self.unmarked(export.id).any(|it| it.id == shard.id)));
        let sinks = export.sinks.iter().map(|sink| sink.name.as_str());
        let waiting = sinks.filter(|sink| self.holds_back(shard, sink));
        let waiting: Vec<_> =
            waiting.chain(is_read_late.then_some(READER)).map(str::to_owned).collect();
        if waiting.is_empty() && shard.left_out.is_empty() {
            return Err(conflict(format!("shard {} holds back no window", shard.name())));
        }
        if let Some(shard) = self.shards.get_mut(&id) {
            shard.left_out.extend(waiting.into_iter().map(|it| (it, command.reason.clone())));
        }
        self.touch(Row::Shard(id));
        self.seal_if_marked(at, id.export_id);
        Ok(done())
    }

    /// Ends the open cut, if there is one, without a window.
    pub(super) fn give_up_cut(&mut self, export_id: u64, why: &str) {
        if self.windowing(export_id).is_some_and(|it| it.open.is_some()) {
            self.change_windowing(export_id, |it| {
                (it.open, it.why_given_up) = (None, why.to_owned());
                it.given_up = it.given_up.saturating_add(1);
            });
        }
    }

    /// Ends the open cut if it waits for no shard.
    pub(super) fn seal_if_marked(&mut self, at: At, export_id: u64) {
        let Some(windowing) = self.windowing(export_id) else { return };
        let Some(open) = windowing.open.filter(|_| self.unmarked(export_id).next().is_none())
        else {
            return;
        };
        let (cut, number) = (windowing.cuts, windowing.sealed + 1);
        let intervals = || self.shards_of(export_id).filter_map(|it| mark(it, cut)?.interval);
        let order = intervals().map(|it| it.after).max();
        if order > intervals().map(|it| it.upto).min() {
            return self.give_up_cut(export_id, "a shard had read past it before it heard of it");
        }
        let shards = self.shards.range_mut(all_of(export_id)).map(|(id, shard)| {
            self.dirty.insert(Row::Shard(*id));
            close_range(shard, cut)
        });
        let shards: Vec<_> = shards.collect();
        let previous = self.window(export_id, number - 1).map(|it| it.hash.clone());
        let schemas = self.schemas_of(export_id).map(|it| (it.collection.clone(), it.version()));
        let mut window = Window {
            number,
            at_ms: open.at_ms,
            sealed_ms: at.ms,
            order,
            lineage: self.export(export_id).map(|export| self.lineage(export)),
            schemas: schemas.collect(),
            caveats: self.caveats(export_id, &shards),
            shards,
            previous: previous.unwrap_or_default(),
            hash: String::new(),
        };
        window.hash = window.computed_hash();
        self.change_windowing(export_id, |it| {
            (it.open, it.sealed, it.given_up) = (None, number, 0);
            it.why_given_up.clear();
        });
        self.add_window(export_id, window);
    }

    pub(super) fn change_windowing(&mut self, export_id: u64, change: impl FnOnce(&mut Windowing)) {
        if let Some(export) = self.exports.get_mut(&export_id) {
            change(export.windowing.get_or_insert_default());
            self.touch(Row::Export(export_id));
        }
    }

    fn lineage(&self, export: &Export) -> Lineage {
        Lineage {
            cluster_id: self.cluster().map(|it| it.id.clone()).unwrap_or_default(),
            export: export.name.clone(),
            export_id: export.id,
            export_version: export.version,
            source_kind: export.source_kind.clone(),
        }
    }

    fn caveats(&self, export_id: u64, ranges: &[WindowShard]) -> Vec<String> {
        let mut all = Vec::new();
        for (shard, range) in self.shards_of(export_id).zip(ranges) {
            let (name, counts) = (&range.name, range.counts.clone().unwrap_or_default());
            let gaps = self.gaps_of(shard.id.unwrap_or_default());
            let open = gaps.filter(|gap| gap.repair.is_empty()).map(|gap| gap.number);
            all.extend(open.map(|gap| format!("gap {gap} of shard {name} is not repaired yet")));
            let findings = [
                (!range.left_out.is_empty(), format!("is left out: {}", range.left_out)),
                (counts.gaps > 0, "has lost history in this window".to_owned()),
                (
                    counts.looked_up > 0,
                    format!("has looked up {} documents later", counts.looked_up),
                ),
            ];
            let found = findings.into_iter().filter(|(holds, _)| *holds);
            all.extend(found.map(|(_, what)| format!("shard {name} {what}")));
        }
        let more = all.len().saturating_sub(CAVEATS_MAX);
        all.truncate(CAVEATS_MAX);
        all.extend((more > 0).then(|| format!("and {more} more")));
        all
    }
}

/// The number of the last cut whose mark is recorded; 0 for none.
pub(super) fn last_marked(shard: &Shard) -> u64 {
    progress(shard).and_then(|it| it.cut.as_ref()).map_or(0, |mark| mark.cut)
}

fn mark(shard: &Shard, cut: u64) -> Option<&CutMark> {
    progress(shard)?.cut.as_deref().filter(|mark| mark.cut == cut)
}

/// Whether it will capture nothing more.
fn is_finished(shard: &Shard) -> bool {
    shard.has_ended() && !shard.has_rows_to_come()
}

/// The first window has all rows. A key's changes must be cut in its parent or in a child, not both.
fn delays_cuts(shard: &Shard) -> Option<String> {
    let why = if shard.left_out.contains_key(READER) {
        return None;
    } else if shard.anchor.is_none() {
        "has not begun"
    } else if shard.round == 0 && shard.has_rows_to_come() {
        "is in its first snapshot"
    } else if !shard.ahead.is_empty() {
        "is being restored"
    } else if shard.splitting && !is_finished(shard) {
        "is being split"
    } else {
        return None;
    };
    Some(format!("shard {} {why}", shard.name()))
}

/// The shard's part of the window that `cut` ends. Without a mark, that is all that it has captured.
fn close_range(shard: &mut Shard, cut: u64) -> WindowShard {
    let captured = shard.captured.clone().unwrap_or_default();
    let marked = mark(shard, cut).and_then(|mark| mark.tally.clone());
    let left_out = shard.left_out.get(READER).filter(|_| marked.is_none()).cloned();
    let running = captured.progress.and_then(|it| it.tally).map(|it| *it);
    let tally = marked.or(running.filter(|it| it.upto() == captured.sequence));
    let tally = tally.unwrap_or(Tally { after: captured.sequence, ..Tally::default() });
    // A shard begins to count anew when its spool was lost, and after a time without windows.
    let before = shard.sealed.replace(tally.clone()).filter(|it| it.after == tally.after);
    let before = before.unwrap_or(Tally { after: tally.after, ..Tally::default() });
    let counts = |it: &Tally| it.counts.clone().unwrap_or_default();
    let counts: Counts = counts(&tally).since(&counts(&before));
    WindowShard {
        name: shard.name().to_owned(),
        parents: shard.spec.iter().flat_map(|spec| spec.parents.clone()).collect(),
        epoch: captured.epoch,
        after: before.upto().min(tally.upto()),
        upto: tally.upto(),
        counts: Some(counts),
        newest_ms: tally.newest_ms,
        left_out: left_out.unwrap_or_default(),
    }
}
