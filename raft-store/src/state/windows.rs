//! The table of sealed windows, and how far each sink is in publishing them.
//!
//! A sink deals with one window at a time. Its writers stop at that window's end until it has.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use tidegate_proto::v1::{
    Export, GapKind, PublishFailed, Shard, ShardId, Window, WindowEntry, WindowPassed, Windowing,
};

use super::cuts::{READER, last_marked};
use super::exports::has_sink;
use super::outcome::{Verdict, done, not_found};
use super::shards::no_export;
use super::{At, State};
use crate::keys::Row;

/// An export keeps as many windows as have this many shards and schemas in all, within the bounds
/// below. None of the three may change: every version must decide alike.
const ITEMS_KEPT: usize = 50_000;
const KEPT_MIN: usize = 8;
const KEPT_MAX: usize = 2_000;

/// Where a sink is in one shard, compared with a window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It lacks changes of the window.
    Behind,
    /// It is at the window's end, and its target reports one of these sequences.
    There(RangeInclusive<u64>),
    /// An operator has given this reason not to wait.
    LeftOut(String),
    /// It will never be at the window's end, or not with all rows, for this reason.
    Missed(&'static str),
}

fn all_of(export_id: u64) -> RangeInclusive<(u64, u64)> {
    (export_id, 0)..=(export_id, u64::MAX)
}

impl State {
    /// The windows that are kept, oldest first.
    pub fn windows_of(&self, export_id: u64) -> impl DoubleEndedIterator<Item = &WindowEntry> {
        self.windows.range(all_of(export_id)).map(|(_, entry)| entry)
    }

    /// A window with what the sinks have done with it, if it is kept.
    #[must_use]
    pub fn window_entry(&self, export_id: u64, number: u64) -> Option<&WindowEntry> {
        self.windows.get(&(export_id, number))
    }

    /// The record of a window, if it is kept.
    #[must_use]
    pub fn window(&self, export_id: u64, number: u64) -> Option<&Window> {
        self.window_entry(export_id, number)?.window.as_ref()
    }

    /// The oldest window after this number that is kept.
    #[must_use]
    pub fn window_after(&self, export_id: u64, number: u64) -> Option<&Window> {
        let mut later =
            self.windows.range((export_id, number.checked_add(1)?)..=(export_id, u64::MAX));
        later.next()?.1.window.as_ref()
    }

    /// The window that a sink has to deal with next; `None` if that is not sealed yet.
    #[must_use]
    pub fn next_window(&self, export_id: u64, sink: &str) -> Option<&Window> {
        let passed = self.windowing(export_id)?.sinks.get(sink).map_or(0, |it| it.passed);
        self.window_after(export_id, passed)
    }

    /// Whether the window's end in this shard was lost with all copies of its spool.
    #[must_use]
    pub fn is_lost(&self, id: ShardId, window: &Window) -> bool {
        let Some(range) = window.shards.get(id.index as usize) else { return false };
        self.gaps_of(id).any(|gap| {
            let covers = gap.after < range.upto && range.upto <= gap.upto;
            gap.kind() == GapKind::SpoolLost && gap.epoch > range.epoch && covers
        })
    }

    /// The sequence that the changes after `has` follow. A new log begins after the lost sequences,
    /// and may have no change yet.
    #[must_use]
    pub fn after_losses(&self, id: ShardId, has: u64) -> u64 {
        let lost = self.gaps_of(id).filter(|gap| gap.kind() == GapKind::SpoolLost);
        lost.fold(has, |at, gap| if gap.after <= at { at.max(gap.upto) } else { at })
    }

    /// Where `sink` is in `shard`.
    #[must_use]
    pub fn standing(&self, shard: &Shard, sink: &str, window: &Window) -> Standing {
        let id = shard.id.unwrap_or_default();
        let (range, upto) = (window.shards.get(id.index as usize), window.upto(id.index).0);
        if let Some(range) = range.filter(|range| !range.left_out.is_empty()) {
            return Standing::LeftOut(range.left_out.clone());
        }
        let has = shard.last_delivered(sink);
        let next = self.after_losses(id, has);
        let joined = shard.joined.get(sink);
        let is_there = has == upto || (next == upto && !self.is_lost(id, window));
        if is_there && joined.is_some_and(|it| it.round != 0) {
            Standing::Missed("the sink was still being filled")
        } else if is_there {
            let has_jumped = joined.is_some_and(|it| it.after >= has);
            Standing::There(if has_jumped { 0..=upto } else { has..=upto })
        } else if let Some(reason) = shard.left_out.get(sink) {
            Standing::LeftOut(reason.clone())
        } else if has > upto {
            Standing::Missed("the sink already had later changes")
        } else if self.is_lost(id, window) {
            Standing::Missed("all copies of a spool were lost")
        } else {
            Standing::Behind
        }
    }

    /// Whether the sink's next window waits for this shard.
    #[must_use]
    pub fn holds_back(&self, shard: &Shard, sink: &str) -> bool {
        let next = self.next_window(shard.id.unwrap_or_default().export_id, sink);
        next.is_some_and(|window| self.standing(shard, sink, window) == Standing::Behind)
    }

    pub(super) fn pass_window(&mut self, at: At, command: WindowPassed) -> Verdict {
        let WindowPassed { export_id, sink, number, publication } = command;
        let known = self.export_with_sink(export_id, &sink)?.windowing.as_ref();
        let passed = known.and_then(|it| it.sinks.get(&sink)).map_or(0, |it| it.passed);
        if number <= passed {
            return Ok(done());
        }
        if known.is_none_or(|it| number > it.sealed) {
            return Err(not_found(format!("window {number} is not sealed")));
        }
        let mut publication = publication.unwrap_or_default();
        publication.at_ms = at.ms;
        for (key, entry) in self.windows.range_mut((export_id, passed + 1)..=(export_id, number)) {
            if key.1 == number || !publication.skipped.is_empty() {
                entry.sinks.insert(sink.clone(), publication.clone());
                self.dirty.insert(Row::Window(export_id, key.1));
            }
        }
        self.change_windowing(export_id, |windowing| {
            let sink = windowing.sinks.entry(sink).or_default();
            (sink.passed, sink.at_ms, sink.failure) = (number, at.ms, String::new());
            if publication.skipped.is_empty() {
                sink.published = number;
            }
        });
        Ok(done())
    }

    pub(super) fn fail_publishing(&mut self, command: PublishFailed) -> Verdict {
        let PublishFailed { export_id, sink, number, reason } = command;
        self.export_with_sink(export_id, &sink)?;
        if self.next_window(export_id, &sink).is_some_and(|next| next.number == number) {
            self.change_windowing(export_id, |it| {
                it.sinks.entry(sink).or_default().failure = reason;
            });
        }
        Ok(done())
    }

    /// Windows wait again for a shard whose reader, or whose writer for `sink`, has caught up. Call
    /// this when its checkpoint has advanced.
    pub(super) fn take_back(&mut self, id: ShardId, sink: Option<&str>) {
        let key = sink.unwrap_or(READER);
        let Some(shard) = self.shard(id).filter(|it| it.left_out.contains_key(key)) else { return };
        let windowing = self.windowing(id.export_id);
        let has_caught_up = windowing.is_none_or(|windowing| match sink {
            None => last_marked(shard) > 0 && last_marked(shard) + 1 >= windowing.cuts,
            Some(sink) => {
                let passed = windowing.sinks.get(sink).map_or(0, |it| it.passed);
                let upto = self.window(id.export_id, passed).map(|it| it.upto(id.index).0);
                upto.is_some() && shard.delivered.get(sink).map(|at| at.sequence) >= upto
            }
        });
        if let Some(shard) = self.shards.get_mut(&id).filter(|_| has_caught_up) {
            shard.left_out.remove(key);
            self.touch(Row::Shard(id));
        }
    }

    /// Forgets the oldest windows, but none that a sink has just dealt with or is about to.
    pub(super) fn add_window(&mut self, export_id: u64, window: Window) {
        let kept = ITEMS_KEPT / (window.shards.len() + window.schemas.len()).max(1);
        let (number, kept) = (window.number, kept.clamp(KEPT_MIN, KEPT_MAX) as u64);
        let entry = WindowEntry { window: Some(window), ..WindowEntry::default() };
        self.windows.insert((export_id, number), entry);
        self.touch(Row::Window(export_id, number));
        let Some(export) = self.export(export_id) else { return };
        let next = export.sinks.iter().filter_map(|it| self.next_window(export_id, &it.name));
        let sinks = export.windowing.iter().flat_map(|it| it.sinks.values());
        let needed: BTreeSet<_> = next
            .map(|it| it.number)
            .chain(sinks.flat_map(|it| [it.passed, it.published]))
            .collect();
        self.forget_windows(export_id, number.saturating_sub(kept), &needed);
    }

    pub(super) fn forget_windows(&mut self, export_id: u64, upto: u64, needed: &BTreeSet<u64>) {
        let old = self.windows.range((export_id, 0)..=(export_id, upto)).map(|(key, _)| key.1);
        for number in old.filter(|it| !needed.contains(it)).collect::<Vec<_>>() {
            self.windows.remove(&(export_id, number));
            self.touch_progress(Row::Window(export_id, number));
        }
    }

    fn export_with_sink(&self, export_id: u64, sink: &str) -> Result<&Export, super::Outcome> {
        let export = self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let missing = || not_found(format!("export {:?} has no sink {sink:?}", export.name));
        Some(export).filter(|export| has_sink(export, sink)).ok_or_else(missing)
    }
}

/// What an export keeps of its windows when its file is replaced. Numbers go on after a time
/// without windows, as sinks still have the manifests.
pub(super) fn carried_over(
    before: Option<&Export>,
    after: &Export,
    enabled: bool,
) -> Option<Windowing> {
    let known = before.and_then(|export| export.windowing.clone());
    let mut windowing = known.or_else(|| enabled.then(Windowing::default))?;
    windowing.enabled = enabled;
    windowing.open = windowing.open.filter(|_| enabled);
    let stayed = after.sinks.iter().filter(|it| before.is_some_and(|old| old.sinks.contains(it)));
    let stayed: BTreeSet<_> = stayed.map(|sink| &sink.name).collect();
    windowing.sinks.retain(|name, _| stayed.contains(name));
    Some(windowing)
}
