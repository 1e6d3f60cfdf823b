//! The only writer: takes the queued requests, commits them with one fsync, then answers them all.

use std::sync::Arc;

use tidegate_proto::Key;
use tidegate_proto::document::Encoded;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use super::commit::Commit;
use super::error::StoreError;
use super::keys::{self, Revision};
use super::rows::Head;
use super::store::{Core, Write};

/// Bytes of documents after which a commit accepts no further request.
const COMMIT_BYTES: usize = 8 << 20;

/// A request to write, and where to send the answer.
pub(super) struct Request {
    pub(super) writes: Vec<Staged>,
    pub(super) reply: oneshot::Sender<Result<Revision, StoreError>>,
    /// For its bytes in the queue; released when the request is answered.
    pub(super) permit: OwnedSemaphorePermit,
}

/// A write with a valid key.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) collection: String,
    pub(super) key: Key,
    pub(super) slot: u16,
    pub(super) document: Option<Encoded>,
    pub(super) if_revision: Option<Revision>,
}

/// The writer's thread.
pub(super) struct Writer {
    core: Arc<Core>,
    head: watch::Sender<Head>,
}

/// The head after a commit, and the answer to each of its requests.
type Written = (Head, Vec<Result<Revision, StoreError>>);

impl Staged {
    /// Checks the write at this index of a request.
    pub(super) fn new(index: usize, write: Write) -> Result<Self, StoreError> {
        let refuse = |why: &str| StoreError::Request(format!("write {index}: {why}"));
        if write.collection.is_empty() {
            return Err(refuse("the name of the collection is empty"));
        }
        if write.key.is_empty() {
            return Err(refuse("the key is empty"));
        }
        let key = keys::document_key(&write.collection, &write.key)
            .map_err(|error| refuse(&format!("collection and key together: {error}")))?;
        Ok(Self {
            slot: keys::slot(&key),
            collection: write.collection,
            key,
            document: write.document,
            if_revision: write.if_revision,
        })
    }

    /// Approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        let document = self.document.as_ref();
        let document =
            document.map_or(0, |document| document.dictionary.len() + document.value.len());
        self.collection.len() + self.key.as_bytes().len() + document
    }
}

impl Writer {
    pub(super) fn new(core: Arc<Core>, head: watch::Sender<Head>) -> Self {
        Self { core, head }
    }

    /// Commits until the store is dropped, or until a commit does not reach the disk. It is then
    /// unknown what is durable, so no more writes are accepted.
    pub(super) fn run(self, mut requests: mpsc::Receiver<Request>) {
        while let Some(first) = requests.blocking_recv() {
            let group = gather(first, &mut requests);
            if let Err(error) = self.commit(group) {
                tracing::error!(error = %error, "the document store no longer accepts writes");
                return;
            }
        }
    }

    fn commit(&self, group: Vec<Request>) -> Result<(), StoreError> {
        let before = *self.head.borrow();
        let outcome = self.write(before, &group);
        let (head, answers) = match outcome {
            Ok(written) => written,
            Err(error) => {
                answer(group, std::iter::repeat(Err(error.clone())));
                return Err(error);
            }
        };
        assert!(head.last >= before.last, "revisions only grow");
        self.head.send_replace(head);
        *self.core.writing_ms() = None;
        answer(group, answers.into_iter());
        // Only when a block of the log has been closed.
        if head.blocked > before.blocked { self.core.adjust_blob_gc() } else { Ok(()) }
    }

    /// Writes the requests that are valid; returns the answer to each.
    fn write(&self, head: Head, group: &[Request]) -> Result<Written, StoreError> {
        let mut commit = Commit::begin(&self.core, head);
        let mut answers = Vec::with_capacity(group.len());
        for request in group {
            answers.push(match commit.steps(&request.writes) {
                Ok(steps) => Ok(commit.add(steps)),
                Err(refused @ StoreError::Precondition { .. }) => Err(refused),
                Err(broken) => return Err(broken),
            });
        }
        Ok((commit.finish()?, answers))
    }
}

/// `first` and the requests queued after it, up to the size limit of a commit.
fn gather(first: Request, requests: &mut mpsc::Receiver<Request>) -> Vec<Request> {
    let size = |request: &Request| request.writes.iter().map(Staged::bytes).sum::<usize>();
    let mut bytes = size(&first);
    let mut group = vec![first];
    while bytes < COMMIT_BYTES
        && let Ok(next) = requests.try_recv()
    {
        bytes += size(&next);
        group.push(next);
    }
    group
}

fn answer(group: Vec<Request>, answers: impl Iterator<Item = Result<Revision, StoreError>>) {
    for (request, answer) in group.into_iter().zip(answers) {
        let Request { reply, permit, .. } = request;
        drop(permit);
        // The caller may have gone away; the write is done regardless.
        reply.send(answer).ok();
    }
}
