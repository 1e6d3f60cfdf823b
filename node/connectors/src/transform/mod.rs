//! The `[[transform]]` tables of an export (adr/0022).
//!
//! ```text
//!   source ── where, route ── derive ── times, ids ── mask, hash, tokenise ── keep, drop, rename ── spool
//! ```
//!
//! They run once, on the source's node, so all sinks and feeds get the same changes. All `table`s that
//! name a collection are joined into its `rules`; every path and expression refers to the row as the
//! source has it. `changes` decides what becomes of a change, and `rewrite` of a document.

mod canonical;
mod changes;
mod documents;
mod index;
mod rewrite;
mod rules;
mod secret;
mod steps;
mod table;
mod trial;

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

pub use self::changes::{Earlier, Transformer};
pub use self::index::TransformedIndex;
use self::secret::Keys;
use self::table::Table;
pub use self::trial::{Trial, Wanted};
use crate::error::{Error, ErrorKind, Result};
use crate::sources::{Rows, Source};

const TABLES_MAX: usize = 256;

/// Part of every version. To be raised if the same tables ever give other results.
const MEANING: &str = "tidegate transforms 1";

/// A batch that has grown too large is read again at an eighth of its size, so many times.
const SHRINKS_MAX: u32 = 8;

/// The transforms of one export, shared by its readers and writers on a node. By default there are none.
#[derive(Debug, Default)]
pub struct Transforms {
    tables: Vec<Table>,
    keys: Option<Keys>,
    version: String,
    shrinks: AtomicU32,
}

/// What transforms must know about a source.
#[derive(Clone, Debug, Default)]
pub struct SourceShape {
    /// The fields that keys are made of.
    key_fields: Vec<String>,
    /// It computes changes from the key index, as Redis does.
    is_streamed: bool,
}

impl SourceShape {
    /// With the fields of keys, which [`Transforms::shape_of`] asks for only if it needs them.
    pub async fn with_keys_of(self, source: &dyn Source) -> Result<Self> {
        Ok(Self { key_fields: source.key_fields().await?, ..self })
    }
}

impl Transforms {
    /// Checks the tables, and resolves their secret. CPU-bound.
    pub fn open(written: &[toml::Table]) -> Result<Self> {
        if written.len() > TABLES_MAX {
            return Err(refuse(format!(
                "an export can have at most {TABLES_MAX} [[transform]] tables"
            )));
        }
        let tables = written.iter().zip(1..).map(|(table, number)| Table::parse(number, table));
        let tables = tables.collect::<Result<Vec<_>>>()?;
        let mut secrets = tables.iter().filter_map(|table| table.secret.as_ref());
        let secret = secrets.next();
        if secrets.any(|other| Some(other) != secret) {
            return Err(refuse(
                "all [[transform]] tables of an export have the same `secret`; name it once",
            ));
        }
        let keys = secret.map(Keys::new).transpose()?;
        if keys.is_none() && tables.iter().any(Table::needs_secret) {
            return Err(no_secret());
        }
        let version = version_of(written, keys.as_ref());
        Ok(Self { tables, keys, version, shrinks: AtomicU32::new(0) })
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// A hash of the tables and their secret, in 8 hexadecimal digits; empty without any.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Asks `source` what these need to know of it. `Config` if they cannot be used with it.
    pub async fn shape_of(&self, source: &dyn Source) -> Result<SourceShape> {
        let hides = self.tables.iter().any(|table| !table.hidden.is_empty());
        let key_fields = if hides { source.key_fields().await? } else { Vec::new() };
        let shape = SourceShape { key_fields, is_streamed: source.traits().rows == Rows::Streamed };
        if self.keys.is_none() && self.hides_keys(&shape) {
            return Err(no_secret());
        }
        if shape.is_streamed {
            index::check(&self.tables)?;
        }
        Ok(shape)
    }

    /// Whether the keys of any collection are hidden.
    #[must_use]
    pub fn hides_keys(&self, shape: &SourceShape) -> bool {
        self.tables.iter().any(|table| table.hides_key(shape).is_some())
    }

    /// Whether a row has the same key under both.
    #[must_use]
    pub fn has_keys_of(&self, other: &Self, shape: &SourceShape) -> bool {
        let of = |it: &Self| {
            let hiding = it
                .tables
                .iter()
                .filter_map(|table| Some((table.hides_key(shape)?, table.collection.clone())));
            hiding.map(|how| (how, it.keys.as_ref().map(Keys::fingerprint))).collect::<Vec<_>>()
        };
        of(self) == of(other)
    }

    /// Whether a row may get another collection or key than it has in its source.
    #[must_use]
    pub fn moves_rows(&self, shape: &SourceShape) -> bool {
        self.hides_keys(shape) || self.tables.iter().any(|table| !table.routes.is_empty())
    }

    /// Encrypts a position or a cursor if keys are hidden: it may contain one.
    #[must_use]
    pub fn seal(&self, shape: &SourceShape, position: Bytes) -> Bytes {
        let is_needed = !position.is_empty() && !shape.is_streamed && self.hides_keys(shape);
        match self.keys.as_ref().filter(|_| is_needed) {
            Some(keys) => keys.seal(&position).into(),
            None => position,
        }
    }

    /// Undoes [`Transforms::seal`]; others stay as they are.
    pub fn unseal(&self, position: &Bytes) -> Result<Bytes> {
        let unsealed = self.keys.as_ref().map(|keys| keys.unseal(position)).transpose()?;
        Ok(unsealed.flatten().map_or_else(|| position.clone(), Bytes::from))
    }

    /// How many bytes to read for a batch, in place of `bytes`.
    #[must_use]
    pub fn portion(&self, bytes: usize) -> usize {
        (bytes >> (3 * self.shrinks.load(Ordering::Relaxed).min(SHRINKS_MAX))).max(1)
    }

    /// The error for a batch that has grown too large. Later ones are smaller.
    fn overflow(&self) -> Error {
        let why = "transforms have made a batch too large";
        match self.shrinks.fetch_add(1, Ordering::Relaxed) < SHRINKS_MAX {
            true => Error::new(ErrorKind::Unavailable, format!("{why}; reading smaller ones")),
            false => refuse(format!("{why}; derive smaller values")),
        }
    }
}

fn version_of(written: &[toml::Table], keys: Option<&Keys>) -> String {
    if written.is_empty() {
        return String::new();
    }
    let mut tables = written.to_vec();
    tables.iter_mut().for_each(|table| drop(table.remove("secret")));
    let mut tables = serde_json::to_value(tables).expect("all keys are text");
    tables.sort_all_objects();
    let mut hash = blake3::Hasher::new_derive_key(MEANING);
    hash.update(tables.to_string().as_bytes())
        .update(keys.map(Keys::fingerprint).unwrap_or_default().as_bytes());
    hash.finalize().to_hex()[..8].to_owned()
}

fn no_secret() -> Error {
    refuse(
        "[[transform]]: `hash`, `tokenise` and a masked key need a secret: add secret = \"${env:NAME}\"",
    )
}

fn refuse(why: impl Into<String>) -> Error {
    Error::new(ErrorKind::Config, why)
}

#[cfg(test)]
mod tests;
