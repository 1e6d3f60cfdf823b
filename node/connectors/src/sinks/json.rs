//! Documents as JSON: our own, or MongoDB's extended JSON.

use serde::Deserialize;
use tidegate_proto::document::{Part, write_string};
use tidegate_proto::v1::{Change, ChangeBatch};

use crate::bson::{self, Bson, Dialect, Document};
use crate::error::{Error, ErrorKind, Result};

/// The setting `extended-json` of a sink. It affects only documents from MongoDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExtendedJson {
    /// Numbers are JSON's own, and dates are text.
    Relaxed,
    /// Every type is named.
    Canonical,
}

/// The layouts of the documents after and before `change`; empty if they were not BSON.
pub(super) fn layouts(change: &Change) -> [&[u8]; 2] {
    change.details.as_ref().map_or([&[], &[]], |it| [&it.layout, &it.before_layout])
}

pub(super) fn write_document(
    document: Part<'_>,
    layout: &[u8],
    extended: Option<ExtendedJson>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let damaged = || Error::new(ErrorKind::Corrupt, "a document does not decode");
    let dialect = match extended.filter(|_| !layout.is_empty()) {
        None => return document.write_json(out).map_err(|error| damaged().because(error)),
        Some(ExtendedJson::Relaxed) => Dialect::Relaxed,
        Some(ExtendedJson::Canonical) => Dialect::Canonical,
    };
    let restored = bson::restore(document, layout)?;
    Ok(bson::write_json(Bson::Document(Document::new(&restored)?), dialect, out)?)
}

/// Appends those of the fields `update`, `looked_up` and `shortened` that `change` has, each after a
/// comma.
pub fn write_details(
    change: &Change,
    extended: Option<ExtendedJson>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let Some(details) = &change.details else { return Ok(()) };
    if let Some(update) = details.update()? {
        out.extend_from_slice(br#","update":"#);
        write_document(update, &details.update_layout, extended, out)?;
    }
    if details.looked_up {
        out.extend_from_slice(br#","looked_up":true"#);
    }
    if details.shortened {
        out.extend_from_slice(br#","shortened":true"#);
    }
    Ok(())
}

/// Appends the field `transform`, after a comma, if the changes of `batch` have passed any.
pub fn write_transform(batch: &ChangeBatch, out: &mut Vec<u8>) {
    if !batch.transform.is_empty() {
        out.extend_from_slice(br#","transform":"#);
        write_string(&batch.transform, out);
    }
}

/// The fields of [`write_details`] and [`write_transform`] as an object; `None` if there are none.
pub(super) fn details(
    batch: &ChangeBatch,
    change: &Change,
    extended: Option<ExtendedJson>,
) -> Result<Option<Vec<u8>>> {
    let mut text = Vec::new();
    write_details(change, extended, &mut text)?;
    write_transform(batch, &mut text);
    let Some(comma) = text.first_mut() else { return Ok(None) };
    *comma = b'{';
    text.push(b'}');
    Ok(Some(text))
}
