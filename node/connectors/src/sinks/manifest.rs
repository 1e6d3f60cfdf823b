//! The manifest of a window: what one sink has published for it, as JSON.
//!
//! It begins with `{"blake3": "HASH",`, the hash of all bytes after that comma, so that it can be
//! verified when the cluster has forgotten the window. It does not say when or by whom it was
//! written: publishing the same window again gives the same bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_proto::Sequence;
use tidegate_proto::v1::Window;

use crate::error::{Error, ErrorKind, Result};
use crate::sinks::{Due, SinkShard};

const FORMAT: u32 = 1;
const HEAD: &str = "{\"blake3\": \"";
const HASH_DIGITS: usize = 64;
const HEAD_END: &str = "\",";

/// A manifest that is whole, and belongs to its export.
#[derive(Clone, Debug)]
pub struct Manifest {
    bytes: Bytes,
    hash: String,
    body: Body,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Body {
    format: u32,
    /// See [`SinkShard::uid`].
    uid: String,
    sink: String,
    window: Window,
    /// The window that the sink had published before; 0 for none. The changes of windows between
    /// the two are in this one.
    previous: u64,
    without: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    parked: BTreeMap<String, Vec<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sample: Option<u32>,
    summary: String,
    /// Depends on the kind of sink.
    content: serde_json::Value,
}

impl Manifest {
    pub(super) fn new(
        of: &SinkShard,
        due: &Due,
        summary: String,
        content: &impl Serialize,
    ) -> Self {
        let body = Body {
            format: FORMAT,
            uid: of.uid.clone(),
            sink: of.sink.clone(),
            window: due.window.clone(),
            previous: due.previous,
            without: due.without.clone(),
            parked: due.parked.clone(),
            sample: due.sample,
            summary,
            content: serde_json::to_value(content).expect("all keys are text"),
        };
        let json = serde_json::to_string(&body).expect("all keys are text");
        let rest = format!("\n{}\n", &json[1..]);
        let hash = blake3::hash(rest.as_bytes()).to_hex().to_string();
        Self { bytes: format!("{HEAD}{hash}{HEAD_END}{rest}").into(), hash, body }
    }

    /// `Corrupt` if a byte has changed, `Config` if it is another export's. `place` is for errors.
    pub(super) fn parse(bytes: Bytes, of: &SinkShard, place: &str) -> Result<Self> {
        let parts =
            bytes.strip_prefix(HEAD.as_bytes()).and_then(|it| it.split_at_checked(HASH_DIGITS));
        let hash = parts.and_then(|(hash, rest)| {
            let found = blake3::hash(rest.strip_prefix(HEAD_END.as_bytes())?).to_hex();
            (found.as_bytes() == hash).then(|| found.to_string())
        });
        let hash = hash.ok_or_else(|| damaged(place))?;
        let body = serde_json::from_slice::<Body>(&bytes).ok().filter(|it| it.format == FORMAT);
        let newer = format!("{place} was written by a newer version; upgrade this node");
        let body = body.ok_or_else(|| Error::new(ErrorKind::Config, newer))?;
        of.owns(&body.uid, Sequence(1), place, "Remove its windows, or use another location")?;
        Ok(Self { bytes, hash, body })
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(super) fn content<T: DeserializeOwned>(&self) -> Result<T> {
        T::deserialize(&self.body.content).map_err(|error| {
            Error::new(ErrorKind::Config, "a window's manifest is of another kind of sink")
                .because(error)
        })
    }

    /// The hash that it begins with.
    #[must_use]
    pub fn hash(&self) -> &str {
        &self.hash
    }

    /// The window's record.
    #[must_use]
    pub fn window(&self) -> &Window {
        &self.body.window
    }

    /// The number of the window that the sink had published before; 0 for none.
    #[must_use]
    pub fn previous(&self) -> u64 {
        self.body.previous
    }

    /// See [`Due::without`].
    #[must_use]
    pub fn without(&self) -> &BTreeMap<String, String> {
        &self.body.without
    }

    /// See [`Due::parked`].
    #[must_use]
    pub fn parked(&self) -> &BTreeMap<String, Vec<u64>> {
        &self.body.parked
    }

    /// See [`Due::sample`].
    #[must_use]
    pub fn sample(&self) -> Option<u32> {
        self.body.sample
    }

    /// What was published, in words.
    #[must_use]
    pub fn summary(&self) -> &str {
        &self.body.summary
    }
}

fn damaged(place: &str) -> Error {
    Error::new(ErrorKind::Corrupt, format!("{place} is damaged: its hash is wrong; restore it"))
}

#[cfg(test)]
mod tests {
    use tidegate_proto::Epoch;

    use super::*;

    #[test]
    fn any_byte_that_changes_is_noticed() {
        let [export, uid, shard, sink] = ["orders", "c/1", "", "lake"].map(str::to_owned);
        let of = SinkShard { export, uid, shard, sink, epoch: Epoch(0) };
        let due = Due { window: Window { number: 3, ..Window::default() }, ..Due::default() };
        let manifest = Manifest::new(&of, &due, "nothing".to_owned(), &[7]);
        let read = Manifest::parse(manifest.bytes().clone(), &of, "here").unwrap();
        assert_eq!((read.window(), read.content::<[u8; 1]>().unwrap()), (&due.window, [7]));
        for at in 0..manifest.bytes().len() {
            let mut bytes = manifest.bytes().to_vec();
            bytes[at] ^= 1;
            let error = Manifest::parse(bytes.into(), &of, "here").unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Corrupt, "byte {at}");
        }
        let other = SinkShard { uid: "c/2".to_owned(), ..of };
        let error = Manifest::parse(manifest.bytes().clone(), &other, "here").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
    }
}
