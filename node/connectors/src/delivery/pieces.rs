//! Takes a frame apart where some of its changes stand for others: copies of dead letters, repairs,
//! rewinds, and changes that newer transforms can mend.

use std::sync::{Arc, Mutex, PoisonError};

use tidegate_proto::v1::{Change, ChangeBatch, Letter, Operation};
use tidegate_proto::{Codec, Frame, Sequence, Stamp};

use crate::error::{Error, ErrorKind, Result};
use crate::kit::blocking;
use crate::sinks::{Rewound, SinkBatch};
use crate::transform::{SourceShape, Transformer, Transforms};

/// Changes that follow each other in the log.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) batch: SinkBatch,
    /// Set if its only change is a replay: the sequence of the letter.
    pub(super) letter: Option<u64>,
}

/// Makes the pieces for one sink.
#[derive(Clone, Debug)]
pub(super) struct Mender {
    sink: String,
    transforms: Arc<Transforms>,
    /// Made when it is first needed.
    transformer: Arc<Mutex<Option<Box<Transformer>>>>,
}

/// A frame with only the change of the dead letter that `frame` has at this sequence.
///
/// # Errors
///
/// `Corrupt` if it has none there.
pub fn letter_at(frame: &Frame, batch: &ChangeBatch, at: Sequence) -> Result<Frame> {
    let index = at.0.checked_sub(frame.first().0).and_then(|it| usize::try_from(it).ok());
    let index = index.filter(|index| *index < batch.changes.len());
    let index = index.ok_or_else(|| {
        Error::new(ErrorKind::Corrupt, format!("the spool has no change at {at}"))
    })?;
    Ok(match batch.changes[index].letter() {
        Some(letter) => Frame::parse(letter.frame.clone())?,
        None => batch.extract(frame, index..index + 1, None)?,
    })
}

/// The version of its schema that `batch` names for a collection; 0 for none.
fn version_of(batch: &ChangeBatch, collection: &str) -> u32 {
    batch
        .collections
        .iter()
        .zip(&batch.schemas)
        .find(|(it, _)| *it == collection)
        .map_or(0, |(_, version)| *version)
}

impl Mender {
    pub(super) fn new(sink: &str, transforms: Arc<Transforms>) -> Self {
        Self { sink: sink.to_owned(), transforms, transformer: Arc::default() }
    }

    /// `batch` is the content of `frame`.
    pub(super) async fn pieces(&self, frame: &Frame, batch: ChangeBatch) -> Result<Vec<Piece>> {
        if !batch.is_for(&self.sink) {
            return Ok(Vec::new());
        }
        if !batch.letters && !batch.changes.iter().any(|change| self.may_mend(&batch, change)) {
            return Ok(vec![Piece { batch: SinkBatch::new(frame, batch)?, letter: None }]);
        }
        let (mender, frame) = (self.clone(), frame.clone());
        blocking("transforms", move || mender.take_apart(&frame, &batch)).await
    }

    fn may_mend(&self, batch: &ChangeBatch, change: &Change) -> bool {
        change.operation() == Operation::Untransformed
            && batch.transform != self.transforms.version()
    }

    fn take_apart(&self, frame: &Frame, batch: &ChangeBatch) -> Result<Vec<Piece>> {
        let is_plain = |change: &Change| !batch.letters && !self.may_mend(batch, change);
        let (mut pieces, mut next) = (Vec::new(), 0);
        for run in batch.changes.chunk_by(|one, two| is_plain(one) && is_plain(two)) {
            let from = next;
            next += run.len();
            let is_own =
                |it: &&Letter| (it.replay || it.repair || it.rewind > 0) && it.sink == self.sink;
            let letter = run[0].letter().filter(is_own);
            if batch.letters && letter.is_none() {
                continue;
            }
            let place = frame.first().plus(from as u64);
            let own = if batch.letters {
                letter_at(frame, batch, place)?
            } else {
                batch.extract(frame, from..next, None)?
            };
            let mut content = self.mended(own.decode()?)?;
            if is_plain(&run[0]) {
                content.schemas =
                    content.collections.iter().map(|it| version_of(batch, it)).collect();
            }
            let rewound = letter.filter(|it| it.rewind > 0).map(|it| Rewound {
                rewind: it.rewind,
                original: it.original,
                refill: it.refill,
            });
            if rewound.is_none() {
                (content.captured_ms, content.clock) =
                    (batch.captured_ms, batch.clock + from as u64);
            }
            let mut batch = SinkBatch::new(&own, content)?.moved(frame.epoch(), place);
            batch.rewound = rewound;
            pieces.push(Piece {
                batch,
                letter: letter.filter(|it| it.replay).map(|_| own.first().0),
            });
        }
        Ok(pieces)
    }

    /// If `batch` is one change that may be mended: the result, or that change with the new error.
    fn mended(&self, mut batch: ChangeBatch) -> Result<ChangeBatch> {
        let [change] = &batch.changes[..] else { return Ok(batch) };
        if !self.may_mend(&batch, change) {
            return Ok(batch);
        }
        let mut transformer = self.transformer.lock().unwrap_or_else(PoisonError::into_inner);
        let transformer = transformer.get_or_insert_with(|| {
            Transformer::new(Arc::clone(&self.transforms), SourceShape::default()).into()
        });
        match transformer.mend(batch.collection(change)?, change) {
            Ok(out) => Ok(out
                .encode(Stamp { first: Sequence(1), ..Stamp::default() }, Codec::None)
                .decode()?),
            Err(error) => {
                if let Some(failure) =
                    batch.changes[0].details.as_mut().and_then(|it| it.failure.as_mut())
                {
                    failure.error = error;
                }
                Ok(batch)
            }
        }
    }
}
