//! How far a delivery may commit if its export has windows.

use tidegate_proto::Sequence;

use crate::sinks::Extent;

/// What the cluster has decided about the windows of one shard in one sink. Units are filled and
/// encoded while they wait at it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// The last cut that is sealed or given up. Nothing passes that follows the mark of a later one.
    pub decided: u64,
    /// The end of the window that the sink publishes next, if that is sealed. Nothing after it passes.
    pub next: Option<Sequence>,
    /// The end of the last sealed window.
    pub sealed: Sequence,
}

impl Gate {
    /// A unit that goes beyond the end of the window passes too, or nothing would ever move again. That
    /// takes a shard which was left out, or a lost spool; the sink then skips the window.
    pub(super) fn passes(&self, unit: &Extent) -> bool {
        let follows = unit.progress.cut.as_ref().map_or(0, |mark| mark.cut);
        follows <= self.decided && self.next.is_none_or(|end| unit.lost < end)
    }
}
