//! Decides which changes of a shard are parked for a sink, wait, mend a key, or are replayed (adr/0023).
//!
//! Each decision is recorded before its unit is committed, and follows from the log and those records
//! alone. So a successor that begins at the sink's position decides alike.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::v1::{DeadLetter, Operation};
use tonic::async_trait;

use super::pieces::{Mender, Piece};
use crate::error::{Refusal, Result};
use crate::sinks::key_hash;
use crate::transform::Transforms;

/// The most characters of an error that a letter keeps.
const ERROR_MAX: usize = 600;

/// Where the dead letters of one shard and sink are kept for all nodes.
#[async_trait]
pub trait Ledger: Debug + Send + Sync {
    /// All letters, and a number that changes with them; `None` if that is still `known`.
    fn letters(&self, known: Option<u64>) -> Option<(u64, Vec<DeadLetter>)>;

    /// Returns once [`Ledger::letters`] shows it. `Rejected` beyond a limit; nothing is recorded then.
    async fn record(&self, decisions: Decisions) -> Result<()>;
}

/// See `LettersParked`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decisions {
    /// New letters, and known ones that were refused again.
    pub parked: Vec<DeadLetter>,
    /// By the sequence of a letter, the sequence with which it is done.
    pub due: BTreeMap<u64, u64>,
    /// The sink keeps a history.
    pub ordered: bool,
}

/// The dead letters of one delivery.
#[derive(Debug)]
pub struct Parking {
    ledger: Arc<dyn Ledger>,
    pub(super) mender: Mender,
    known: Option<u64>,
    /// The letters of each key, by its hash.
    keys: HashMap<Bytes, Vec<DeadLetter>>,
    /// The letter that is replayed at each sequence, until that is committed.
    replayed: BTreeMap<u64, u64>,
    decisions: Decisions,
}

impl Parking {
    /// For the sink with this name. `transforms` try again where an earlier version has failed.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, sink: &str, transforms: Arc<Transforms>) -> Self {
        let (keys, replayed, decisions) = Default::default();
        Self {
            ledger,
            mender: Mender::new(sink, transforms),
            known: None,
            keys,
            replayed,
            decisions,
        }
    }

    /// Call this before the pieces of each frame.
    pub(super) fn refresh(&mut self, ordered: bool) {
        self.decisions.ordered = ordered;
        let Some((known, letters)) = self.ledger.letters(self.known) else { return };
        (self.known, self.keys) = (Some(known), HashMap::new());
        for letter in letters {
            self.keys.entry(letter.key_hash.clone()).or_default().push(letter);
        }
    }

    /// Removes the changes that the sink is not to get here. `misfits` says, by index, why the contract
    /// forbids one.
    pub(super) fn sift(
        &mut self,
        piece: &mut Piece,
        mut misfits: BTreeMap<usize, String>,
    ) -> Result<()> {
        let (batch, changes) = (&piece.batch, &piece.batch.batch.changes);
        let is_plain = misfits.is_empty()
            && piece.letter.is_none()
            && changes.iter().all(|it| it.operation() != Operation::Untransformed);
        if is_plain && self.keys.is_empty() {
            return Ok(());
        }
        let mut taken = Vec::with_capacity(changes.len());
        for (index, change) in changes.iter().enumerate() {
            let fault =
                change.failure().map(|it| it.error.clone()).or_else(|| misfits.remove(&index));
            let is_free = || {
                Ok::<_, crate::error::Error>(
                    !self
                        .keys
                        .contains_key(&key_hash(batch.batch.collection(change)?, &change.key)[..]),
                )
            };
            let passes = change.operation() == Operation::Gap
                || (fault.is_none() && piece.letter.is_none() && is_free()?);
            taken.push(
                passes
                    || self.decide(batch.refusal(index, fault.unwrap_or_default())?, piece.letter),
            );
        }
        piece.batch.retain(|index| taken[index]);
        Ok(())
    }

    /// Whether the sink gets this change, which has no reason unless it is at fault. `letter` is set for a
    /// replay.
    fn decide(&mut self, change: Refusal, letter: Option<u64>) -> bool {
        let (here, first, ordered) =
            (change.sequence, letter.unwrap_or(change.sequence), self.decisions.ordered);
        let line = self.keys.entry(Bytes::copy_from_slice(&change.key_hash)).or_default();
        let is_blocked =
            ordered && line.iter().any(|it| it.sequence < first && (it.due == 0 || it.due > here));
        let own = line.iter().find(|it| it.sequence == first);
        let is_asked =
            |it: &DeadLetter| it.due == here || (it.due == 0 && (it.wanted || it.error.is_empty()));
        if if letter.is_some() { is_blocked || !own.is_some_and(is_asked) } else { own.is_some() } {
            return false;
        }
        if is_blocked || !change.reason.is_empty() {
            let parked = letter_of(change, first);
            line.retain(|it| it.sequence != first);
            line.push(parked.clone());
            self.decisions.parked.push(parked);
            return false;
        }
        for done in line
            .iter_mut()
            .filter(|it| it.due == 0 && (it.sequence == first || (!ordered && it.sequence < first)))
        {
            done.due = here;
            self.decisions.due.insert(done.sequence, here);
        }
        self.replayed.extend(letter.map(|letter| (here, letter)));
        true
    }

    /// Records what [`Parking::sift`] has decided.
    pub(super) async fn record(&mut self) -> Result<()> {
        if self.decisions.parked.is_empty() && self.decisions.due.is_empty() {
            return Ok(());
        }
        let next = Decisions { ordered: self.decisions.ordered, ..Decisions::default() };
        self.ledger.record(std::mem::replace(&mut self.decisions, next)).await
    }

    /// Records what the sink has refused.
    pub(super) async fn park(&mut self, refusals: &[Refusal]) -> Result<()> {
        for refusal in refusals {
            let first = self.replayed.get(&refusal.sequence).copied().unwrap_or(refusal.sequence);
            self.decisions.parked.push(letter_of(refusal.clone(), first));
        }
        self.record().await
    }

    pub(super) fn is_replay(&self, sequence: u64) -> bool {
        self.replayed.contains_key(&sequence)
    }

    /// The sink has everything up to this sequence.
    pub(super) fn committed(&mut self, upto: u64) {
        self.replayed.retain(|sequence, _| *sequence > upto);
    }
}

/// `first` is the sequence under which the change was captured.
fn letter_of(change: Refusal, first: u64) -> DeadLetter {
    DeadLetter {
        sequence: first,
        tried: change.sequence,
        collection: change.collection,
        key_hash: Bytes::copy_from_slice(&change.key_hash),
        bytes: change.bytes,
        error: change.reason.chars().take(ERROR_MAX).collect(),
        ..DeadLetter::default()
    }
}
