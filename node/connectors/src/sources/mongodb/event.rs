//! An event of a change stream.

use std::borrow::Cow;

use super::selection::Selection;
use crate::bson::{Bson, Document, Element, Malformed};

#[derive(Debug, Default)]
pub(super) struct Event<'a> {
    /// The BSON of its resume token.
    pub(super) token: &'a [u8],
    pub(super) operation: &'a str,
    pub(super) cluster_time: u64,
    /// From MongoDB 6.0 on.
    pub(super) wall_ms: Option<i64>,
    pub(super) namespace: Option<Document<'a>>,
    renamed_to: Option<Document<'a>>,
    /// `_id`, and the shard key.
    key: Option<Document<'a>>,
    pub(super) document: Option<Document<'a>>,
    pub(super) before: Option<Document<'a>>,
    pub(super) update: Option<Document<'a>>,
    pub(super) session: Option<Document<'a>>,
    pub(super) transaction: Option<i64>,
    /// It is a fragment, and not the last.
    pub(super) continues: bool,
}

impl<'a> Event<'a> {
    /// Of two fields with the same name the last counts, so joined fragments are their event.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut event = Self::default();
        for element in Document::new(bytes)?.elements() {
            let Element { name, value, bytes, .. } = element?;
            match (name, value) {
                (b"_id", _) => event.token = bytes,
                (b"operationType", _) => event.operation = value.text().ok_or(Malformed)?,
                (b"clusterTime", Bson::Timestamp(time)) => event.cluster_time = time,
                (b"wallTime", Bson::Date(ms)) => event.wall_ms = Some(ms),
                (b"ns", _) => event.namespace = value.document(),
                (b"to", _) => event.renamed_to = value.document(),
                (b"documentKey", _) => event.key = value.document(),
                (b"fullDocument", _) => event.document = value.document(),
                (b"fullDocumentBeforeChange", _) => event.before = value.document(),
                (b"updateDescription", _) => event.update = value.document(),
                (b"lsid", _) => event.session = value.document(),
                (b"txnNumber", _) => event.transaction = value.whole(),
                (b"splitEvent", _) => {
                    event.continues = value.get("fragment").whole() != value.get("of").whole();
                }
                _ => {}
            }
        }
        Ok(event)
    }

    pub(super) fn id(&self) -> Result<Element<'a>, Malformed> {
        self.key.and_then(|key| key.element("_id")).ok_or(Malformed)
    }

    /// The export's name of its collection; `None` if that is not selected.
    pub(super) fn collection(&self, selection: &Selection) -> Option<Cow<'a, str>> {
        name(self.namespace?, selection)
    }

    /// The same for the new name in a rename.
    pub(super) fn renamed_to(&self, selection: &Selection) -> Option<Cow<'a, str>> {
        name(self.renamed_to?, selection)
    }

    /// Whether the document has to be read: for an update without a post-image, and for a delete that
    /// may be half of a change of the shard key. The other half, an insert on another shard, may have come
    /// any time before: each shard gives its part of a transaction a cluster time of its own.
    pub(super) fn needs_lookup(&self, is_sharded: bool) -> bool {
        match self.operation {
            "update" => self.document.is_none(),
            "delete" => is_sharded && self.transaction.is_some(),
            _ => false,
        }
    }
}

fn name<'a>(namespace: Document<'a>, selection: &Selection) -> Option<Cow<'a, str>> {
    selection.name(namespace.get("db").text()?, namespace.get("coll").text()?)
}
