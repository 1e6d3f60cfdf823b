//! What the tests of several sinks need.

use tidegate_proto::v1::Operation;
use tidegate_proto::{BatchBuilder, Draft, Frame, Key, KeyPart, document};

use crate::delivery::test_driver::Trial;
use crate::error::{ErrorKind, Result};
use crate::sinks::contract::batch_of;

/// A batch of changes of `items` that starts at `first`. Each change is a key and the JSON of its
/// document, or none for a delete.
pub(crate) fn changes(first: u64, changes: &[(&str, Option<&str>)]) -> Frame {
    changes_of("items", first, changes)
}

/// The same for another collection.
pub(crate) fn changes_of(collection: &str, first: u64, changes: &[(&str, Option<&str>)]) -> Frame {
    let mut builder = BatchBuilder::default();
    for (key, json) in changes {
        let value = json.map(|json| document::parse_json(json.as_bytes()).unwrap());
        let encoded = value.as_ref().map(|value| document::encode(value).unwrap());
        let key = Key::encode(&[KeyPart::String((*key).to_owned())]).unwrap();
        builder.push(&Draft {
            operation: if encoded.is_some() { Operation::Upsert } else { Operation::Delete },
            collection,
            key: key.as_bytes(),
            document: encoded.as_ref().map(|encoded| (&encoded.dictionary[..], &encoded.value[..])),
            before: None,
            committed_ms: 1_700_000_000_123,
        });
    }
    batch_of(&builder, first)
}

pub(super) async fn put(opened: &mut Trial, batch: &Frame) -> Result<()> {
    opened.sink.write(batch).await?;
    opened.sink.flush().await.map(drop)
}

/// Checks that the call failed with an error of this kind that contains all `words`.
pub(super) fn assert_refused<T>(outcome: Result<T>, kind: ErrorKind, words: &[&str]) {
    let Err(error) = outcome else { panic!("the call succeeded") };
    let text = error.to_string();
    assert_eq!(error.kind(), kind, "{text}");
    assert!(words.iter().all(|word| text.contains(word)), "{words:?} are not all in: {text}");
}
