//! Gaps in the JSON of `--output json`.
//!
//! Fields are only added, never renamed or removed.

use serde::Serialize;
use tidegate_proto::v1::{Gap, GapKind};

use crate::positions;
use crate::views::Names;

/// A recorded loss.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct GapView {
    pub(crate) export: String,
    /// `EXPORT/INDEX`, both numbers.
    pub(crate) shard: String,
    pub(crate) number: u64,
    /// `trimmed`, `vanished`, `recreated`, `spool-lost`, `position-set`, `reread` or `sink-lacks`.
    pub(crate) kind: &'static str,
    pub(crate) detail: String,
    /// For a lost spool: the sequences after `after`, up to and including `upto`, are lost.
    pub(crate) after: u64,
    pub(crate) upto: u64,
    pub(crate) at_ms: i64,
    /// The round that will repair it; 0 for none.
    pub(crate) round: u32,
    /// The only collection that it concerns; else empty.
    pub(crate) collection: String,
    /// That is read again once no other snapshot is under way.
    pub(crate) queued: bool,
    /// How it was repaired; empty while it is open.
    pub(crate) repair: String,
    /// How the source is repairing it by itself; moves to `repair` once that is done.
    pub(crate) awaits: String,
    /// The stream's positions before and after an operator set them; else empty.
    pub(crate) from: String,
    pub(crate) to: String,
}

impl GapView {
    /// `names` has to be of about the same time.
    pub(crate) fn new(gap: &Gap, names: &Names) -> Self {
        let shard = gap.shard.unwrap_or_default();
        let was_set = gap.progress.as_ref().filter(|_| gap.kind() == GapKind::PositionSet);
        let from: &[u8] = was_set.map_or(&[], |it| &it.stream);
        Self {
            export: names.export(shard.export_id),
            shard: shard.to_string(),
            number: gap.number,
            kind: match gap.kind() {
                GapKind::Unspecified => "unspecified",
                GapKind::Trimmed => "trimmed",
                GapKind::Vanished => "vanished",
                GapKind::Recreated => "recreated",
                GapKind::SpoolLost => "spool-lost",
                GapKind::PositionSet => "position-set",
                GapKind::Reread => "reread",
                GapKind::SinkLacks => "sink-lacks",
            },
            detail: gap.detail.clone(),
            after: gap.after,
            upto: gap.upto,
            at_ms: gap.at_ms,
            round: gap.round,
            collection: gap.collection.clone(),
            queued: gap.queued,
            repair: gap.repair.clone(),
            awaits: gap.awaits.clone(),
            from: positions::text(from),
            to: positions::text(&gap.position),
        }
    }
}
