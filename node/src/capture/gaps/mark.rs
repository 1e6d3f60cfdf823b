//! Gap marks: each recorded loss is also a change, at its place in a shard's order.
//!
//! ```text
//!   changes   41 42 43 [gap 2] 45 46 ...      44 is the mark
//! ```
//!
//! Whoever reads on after 43 sees that something is missing before it sees what follows. The mark
//! is appended in one batch with the position after the loss, so no crash can separate them. If a
//! source meets the same loss again because its repair was interrupted, the loss is marked again,
//! under the same number.

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::document::{self, Value};
use tidegate_proto::v1::{Gap, GapKind, Operation};
use tidegate_proto::{BatchBuilder, Draft};

/// Puts the marks of recorded gaps in front of the changes that follow them. A mark has no
/// collection and no key. Its document is
/// `{"gap": number, "kind": "trimmed", "detail": "...", "repair": "..."}`, without `repair` while
/// the gap is open, and with `collection` if it concerns only one.
pub(crate) fn mark(out: &mut BatchBuilder, gaps: &[Gap]) -> Result<()> {
    for gap in gaps.iter().rev() {
        let document = document::encode(&describe(gap)).map_err(|error| {
            Error::new(ErrorKind::Corrupt, "the detail of a gap is too long for its mark")
                .because(error)
        })?;
        out.push_front(&Draft {
            operation: Operation::Gap,
            collection: "",
            key: &[],
            document: Some((&document.dictionary, &document.value)),
            before: None,
            committed_ms: 0,
        });
    }
    Ok(())
}

fn describe(gap: &Gap) -> Value {
    let text = |text: &str| Value::String(text.to_owned());
    let mut fields = vec![
        ("gap".to_owned(), Value::Int(gap.number.cast_signed())),
        ("kind".to_owned(), text(&kind(gap.kind()))),
        ("detail".to_owned(), text(&gap.detail)),
    ];
    for (name, value) in [("repair", &gap.repair), ("collection", &gap.collection)] {
        fields.extend((!value.is_empty()).then(|| (name.to_owned(), text(value))));
    }
    Value::Object(fields)
}

/// In lower case: `spool-lost`.
fn kind(kind: GapKind) -> String {
    let name = kind.as_str_name();
    name.strip_prefix("GAP_KIND_").unwrap_or(name).to_lowercase().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::Change;
    use tidegate_proto::{Codec, Stamp};

    use super::*;

    #[test]
    fn marks_are_in_order_and_before_the_changes_that_follow_the_loss() {
        let mut out = BatchBuilder::default();
        out.push(&Draft {
            operation: Operation::Delete,
            collection: "orders",
            key: b"k",
            document: None,
            before: None,
            committed_ms: 7,
        });
        let gap = |number: u64, repair: &str| Gap {
            number,
            kind: GapKind::SpoolLost.into(),
            detail: "d".to_owned(),
            repair: repair.to_owned(),
            ..Gap::default()
        };
        mark(&mut out, &[gap(1, ""), gap(2, "read again")]).unwrap();
        let batch = out.encode(Stamp::default(), Codec::None).decode().unwrap();
        let operations: Vec<_> = batch.changes.iter().map(Change::operation).collect();
        assert_eq!(operations, [Operation::Gap, Operation::Gap, Operation::Delete]);
        let text = |at: usize| {
            let change = &batch.changes[at];
            let mut text = Vec::new();
            let dictionary = &batch.dictionaries[change.dictionary as usize];
            document::write_json(dictionary, &change.document, &mut text).unwrap();
            String::from_utf8(text).unwrap()
        };
        assert_eq!(text(0), r#"{"detail":"d","gap":1,"kind":"spool-lost"}"#);
        assert_eq!(text(1), r#"{"detail":"d","gap":2,"kind":"spool-lost","repair":"read again"}"#);
        assert_eq!(batch.collections[batch.changes[2].collection as usize], "orders");
    }
}
