//! Changes as JSON, for subscribers that ask for it.

use std::io::Write as _;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::operation_name;
use tidegate_connectors::sinks::{write_details, write_transform};
use tidegate_proto::document::{Dictionary, Part, write_string};
use tidegate_proto::v1::{Change, ChangeBatch, Rewound};
use tidegate_proto::{Documents, Epoch, Frame, Key, Sequence, Told};

/// Where a change comes from.
#[derive(Clone, Debug)]
pub(super) struct Origin<'a> {
    pub(super) export: &'a str,
    pub(super) shard: &'a str,
    pub(super) epoch: Epoch,
    pub(super) first: Sequence,
    /// The documents of its batch.
    pub(super) documents: Documents<'a>,
    /// The loss of a spool that the change follows.
    pub(super) rewound: Option<Rewound>,
}

/// The first change of `frame`, as a feed sends it.
pub(crate) fn json_of(export: &str, shard: &str, frame: &Frame) -> Result<Vec<u8>> {
    let batch = frame.decode()?;
    let (epoch, first, documents) = (frame.epoch(), frame.first(), batch.documents()?);
    change(&Origin { export, shard, epoch, first, documents, rewound: None }, &batch, 0)
}

/// One line without a line break: first the envelope, then key and documents.
pub(super) fn change<'a>(
    origin: &Origin<'a>,
    batch: &'a ChangeBatch,
    at: usize,
) -> Result<Vec<u8>> {
    let change = &batch.changes[at];
    let mut out = Vec::with_capacity(256 + change.document.len() * 2);
    out.extend_from_slice(b"{\"export\":");
    write_string(origin.export, &mut out);
    out.extend_from_slice(b",\"shard\":");
    write_string(origin.shard, &mut out);
    let sequence = origin.first.plus(at as u64);
    let operation = operation_name(change.operation()).unwrap_or("unspecified");
    write(&mut out, format_args!(",\"epoch\":{},\"sequence\":{sequence}", origin.epoch));
    write(&mut out, format_args!(",\"operation\":\"{operation}\""));
    if let Some(Rewound { after, upto }) = origin.rewound {
        write(&mut out, format_args!(",\"rewound\":{{\"after\":{after},\"upto\":{upto}}}"));
    }
    out.extend_from_slice(b",\"collection\":");
    write_string(batch.collection(change)?, &mut out);
    out.extend_from_slice(b",\"key\":");
    Key::from_bytes(change.key.clone()).write_json(&mut out).map_err(damaged)?;
    let Origin { documents, .. } = origin;
    document(b",\"document\":", documents.after(change)?, &mut out)?;
    document(b",\"before\":", documents.before(change)?, &mut out)?;
    write_details(change, None, &mut out)?;
    write_transform(batch, &mut out);
    if let Some(failure) = change.failure() {
        out.extend_from_slice(b",\"error\":");
        write_string(&failure.error, &mut out);
        let names = (!failure.document.is_empty()).then(|| Dictionary::parse(&failure.dictionary));
        let kept =
            names.transpose().map_err(damaged)?.map(|names| Part::new(names, &failure.document));
        document(b",\"untransformed\":", kept, &mut out)?;
    }
    if let Some(version) = batch.schema_version(change) {
        write(&mut out, format_args!(",\"schema\":{version}"));
    }
    novelty(&mut out, Told::of(change));
    times(&mut out, batch, change, at);
    out.push(b'}');
    Ok(out)
}

fn novelty(out: &mut Vec<u8>, novelty: Told) {
    if let Some(word) = novelty.word() {
        write(out, format_args!(",\"novelty\":\"{word}\""));
    }
    if novelty.previous > Sequence(0) {
        write(out, format_args!(",\"previous\":{}", novelty.previous));
    }
}

fn times(out: &mut Vec<u8>, batch: &ChangeBatch, change: &Change, at: usize) {
    let clock = batch.clock + at as u64;
    write(out, format_args!(",\"captured_ms\":{},\"clock\":{clock}", batch.captured_ms));
    if change.committed_ms != 0 {
        write(out, format_args!(",\"committed_ms\":{}", change.committed_ms));
    }
}

fn document(name: &[u8], document: Option<Part<'_>>, out: &mut Vec<u8>) -> Result<()> {
    let Some(document) = document else { return Ok(()) };
    out.extend_from_slice(name);
    document.write_json(out).map_err(damaged)
}

fn write(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    // Writing to memory cannot fail.
    drop(out.write_fmt(text));
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Corrupt, format!("a spooled change does not decode: {why}"))
}
