//! What a merge has appended, until it can be reported as captured.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_connectors::delivery::{Added, Window};
use tidegate_proto::Sequence;

/// Batches that are captured but not safe yet. Clones share them: the merge adds batches, another
/// task removes what has become safe.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending(Arc<Mutex<Window>>);

impl Pending {
    /// The number of batches.
    pub(crate) fn len(&self) -> usize {
        self.window().len()
    }

    /// Removes everything up to `safe`, and reports what was captured with that, if anything.
    /// Reports stay in order, whichever task makes them.
    pub(crate) fn report_safe(&self, safe: Sequence, report: impl FnOnce(Sequence, Added)) {
        let mut window = self.window();
        if let Some((upto, added)) = window.durable(safe) {
            report(upto, added);
        }
    }

    pub(super) fn push(&self, last: Sequence, added: Added) {
        self.window().push(last, added);
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
