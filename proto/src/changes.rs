//! The collections, dictionaries and documents that the changes of a decoded batch refer to.

use std::ops::Range;

use bytes::Bytes;

use crate::batch::BatchBuilder;
use crate::document::{Dictionary, Part};
use crate::draft::Draft;
use crate::frame::{Codec, Frame, FrameError};
use crate::stamp::{Stamp, Told};
use crate::v1::{Change, ChangeBatch, Details, Failure, Letter, Operation, Rewound};

impl ChangeBatch {
    /// The name of the collection that `change` of this batch belongs to; empty for the mark of a
    /// gap.
    ///
    /// # Errors
    ///
    /// If the batch does not name it: its payload is damaged.
    pub fn collection(&self, change: &Change) -> Result<&str, FrameError> {
        let name = self.collections.get(change.collection as usize);
        name.map(String::as_str).ok_or_else(|| missing("collection"))
    }

    /// A version of its collection's schema that covers the document after `change`, if there is
    /// both.
    #[must_use]
    pub fn schema_version(&self, change: &Change) -> Option<u32> {
        let version = self.schemas.get(change.collection as usize).copied();
        version.filter(|version| *version != 0 && !change.document.is_empty())
    }

    /// False if its rows are only for other sinks.
    #[must_use]
    pub fn is_for(&self, sink: &str) -> bool {
        self.lane.is_empty() || self.lane.iter().any(|it| it == sink)
    }

    /// Appends `change` of this batch to `out`.
    ///
    /// # Errors
    ///
    /// As [`ChangeBatch::collection`].
    pub fn copy_to(&self, change: &Change, out: &mut BatchBuilder) -> Result<(), FrameError> {
        let names = |number, value: &Bytes| {
            (!value.is_empty()).then(|| self.dictionary(number)).transpose()
        };
        let after = names(change.dictionary, &change.document)?;
        let before = names(change.before_dictionary, &change.before)?;
        out.push(&Draft {
            operation: change.operation(),
            collection: self.collection(change)?,
            key: &change.key,
            document: after.map(|names| (&names[..], &change.document[..])),
            before: before.map(|names| (&names[..], &change.before[..])),
            committed_ms: change.committed_ms,
        });
        if let Some(details) = &change.details {
            out.attach(details);
        }
        Ok(())
    }

    /// A frame with only the changes at `run`, under their sequences. `frame` is what this batch was
    /// decoded from. It has no progress, and names no schemas.
    ///
    /// # Errors
    ///
    /// As [`ChangeBatch::collection`].
    pub fn extract(
        &self,
        frame: &Frame,
        run: Range<usize>,
        rewound: Option<Rewound>,
    ) -> Result<Frame, FrameError> {
        let (from, changes) = (run.start as u64, &self.changes[run]);
        let mut builder = BatchBuilder::default();
        changes.iter().try_for_each(|change| self.copy_to(change, &mut builder))?;
        builder.name_transform(&self.transform);
        let stamp = Stamp {
            epoch: frame.epoch(),
            first: frame.first().plus(from),
            captured_ms: self.captured_ms,
            clock: self.clock + from,
            rewound,
            told: changes.iter().map(Told::of).collect(),
            ..Stamp::default()
        };
        Ok(builder.encode(stamp, Codec::None))
    }

    /// The dictionary with this number, which documents of the batch refer to.
    ///
    /// # Errors
    ///
    /// As [`ChangeBatch::collection`].
    pub fn dictionary(&self, number: u32) -> Result<&Bytes, FrameError> {
        self.dictionaries.get(number as usize).ok_or_else(|| missing("dictionary"))
    }

    /// The documents of the batch, which are read without copying.
    ///
    /// # Errors
    ///
    /// If a dictionary is damaged.
    pub fn documents(&self) -> Result<Documents<'_>, FrameError> {
        self.dictionaries.iter().map(|bytes| parse(bytes)).collect::<Result<_, _>>().map(Documents)
    }
}

/// The documents of one batch. Each dictionary is parsed once, however many documents use it.
#[derive(Clone, Debug)]
pub struct Documents<'a>(Vec<Dictionary<'a>>);

impl<'a> Documents<'a> {
    /// The document after `change`, which must be from the same batch; `None` if there is none.
    ///
    /// # Errors
    ///
    /// As [`ChangeBatch::dictionary`].
    pub fn after(&self, change: &'a Change) -> Result<Option<Part<'a>>, FrameError> {
        self.part(change.dictionary, &change.document)
    }

    /// The document before `change`; `None` if there is none.
    ///
    /// # Errors
    ///
    /// As [`Documents::after`].
    pub fn before(&self, change: &'a Change) -> Result<Option<Part<'a>>, FrameError> {
        self.part(change.before_dictionary, &change.before)
    }

    fn part(&self, dictionary: u32, value: &'a [u8]) -> Result<Option<Part<'a>>, FrameError> {
        if value.is_empty() {
            return Ok(None);
        }
        let names = self.0.get(dictionary as usize).ok_or_else(|| missing("dictionary"))?;
        Ok(Some(Part::new(*names, value)))
    }
}

impl Operation {
    /// Whether it changes the row of a key, unlike the mark of a gap and the copy of a dead letter.
    #[must_use]
    pub fn is_of_key(self) -> bool {
        !matches!(self, Self::Gap | Self::Letter)
    }
}

impl Change {
    /// Why transforms have failed on it, and what is kept of it.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.details.as_ref()?.failure.as_deref()
    }

    /// The dead letter that it is a copy of.
    #[must_use]
    pub fn letter(&self) -> Option<&Letter> {
        self.details.as_ref()?.letter.as_deref()
    }
}

impl Details {
    /// What an update changed; `None` if that is not known.
    ///
    /// # Errors
    ///
    /// As [`ChangeBatch::documents`].
    pub fn update(&self) -> Result<Option<Part<'_>>, FrameError> {
        let part = || Ok(Part::new(parse(&self.update_dictionary)?, &self.update));
        (!self.update.is_empty()).then(part).transpose()
    }
}

fn parse(dictionary: &[u8]) -> Result<Dictionary<'_>, FrameError> {
    let damaged = |error| FrameError::Payload(format!("a dictionary of documents: {error}"));
    Dictionary::parse(dictionary).map_err(damaged)
}

fn missing(what: &str) -> FrameError {
    FrameError::Payload(format!("a change refers to a {what} that its batch does not have"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::{self, Value};

    #[test]
    fn documents_are_read_with_the_dictionary_that_they_refer_to() {
        let encoded = document::encode(&Value::Object(vec![("a".into(), Value::Int(1))])).unwrap();
        let batch = ChangeBatch {
            dictionaries: vec![vec![1, 0, 0].into(), encoded.dictionary.into()],
            ..ChangeBatch::default()
        };
        let documents = batch.documents().unwrap();
        let change = |dictionary| Change {
            dictionary,
            document: encoded.value.clone().into(),
            ..Change::default()
        };
        let mut json = Vec::new();
        let known = change(1);
        documents.after(&known).unwrap().unwrap().write_json(&mut json).unwrap();
        assert_eq!(json, br#"{"a":1}"#);
        assert!(documents.before(&known).unwrap().is_none());
        assert!(documents.after(&change(2)).is_err());
        let damaged = ChangeBatch { dictionaries: vec![vec![9].into()], ..batch };
        assert!(damaged.documents().is_err());
    }

    #[test]
    fn a_reference_to_a_missing_collection_or_dictionary_is_an_error() {
        let batch = ChangeBatch {
            collections: vec!["orders".to_owned()],
            dictionaries: vec![Bytes::from_static(b"names")],
            ..ChangeBatch::default()
        };
        let change = |collection| Change { collection, ..Change::default() };
        assert_eq!(batch.collection(&change(0)), Ok("orders"));
        assert_eq!(batch.dictionary(0).unwrap(), &b"names"[..]);
        assert!(batch.collection(&change(1)).is_err() && batch.dictionary(1).is_err());
    }
}
