//! What other tasks ask of a shard's reader, which alone may work on its log.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tidegate_connectors::error::Result;
use tidegate_proto::v1::{AskReaderRequest, ShardId};
use tidegate_proto::{Epoch, Sequence};
use tokio::sync::oneshot;

/// The errands that no reader has taken yet.
#[derive(Debug, Default)]
pub(crate) struct Errands(Mutex<HashMap<ShardId, Vec<Errand>>>);

#[derive(Debug)]
pub(crate) struct Errand {
    pub(crate) request: AskReaderRequest,
    /// Dropped if the reader ends first.
    pub(crate) answer: oneshot::Sender<Answer>,
}

/// The reader's epoch, and where its log ends. That may not be safe yet.
pub(crate) type Answer = Result<(Epoch, Sequence)>;

impl Errands {
    /// Dropping the result withdraws it, unless it is done by then.
    pub(crate) fn leave(&self, request: AskReaderRequest) -> oneshot::Receiver<Answer> {
        let ((answer, answered), mut all) = (oneshot::channel(), self.lock());
        all.retain(|_, errands| {
            errands.retain(|it| !it.answer.is_closed());
            !errands.is_empty()
        });
        all.entry(request.shard.unwrap_or_default()).or_default().push(Errand { request, answer });
        answered
    }

    pub(crate) fn take(&self, shard: ShardId) -> Vec<Errand> {
        self.lock().remove(&shard).unwrap_or_default()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ShardId, Vec<Errand>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
