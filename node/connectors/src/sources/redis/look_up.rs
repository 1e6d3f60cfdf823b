//! Reads some keys as rows, without a dump: for trying transforms, and for a [scan](super::scan).

use tidegate_proto::v1::{Details, Operation};
use tidegate_proto::{BatchBuilder, Draft};

use super::config::RedisConfig;
use super::document;
use super::key_reader::{KEYS_PER_READ, KeyReader, Query};
use crate::error::Result;

/// Without named keys: how many to take of a database, and how many bytes of all.
const KEYS_MAX: usize = 200;
const BYTES_MAX: usize = 16 << 20;

/// One primary.
pub(super) struct Primary {
    pub(super) config: RedisConfig,
    pub(super) major: u32,
    pub(super) is_in_cluster: bool,
}

impl Primary {
    pub(super) async fn connect(&self) -> Result<KeyReader> {
        KeyReader::connect(&self.config, self.major, self.is_in_cluster).await
    }

    /// Pushes the rows of `keys`, or if that is `None`, of the first keys that it finds.
    pub(super) async fn look_up(
        &self,
        collection: &str,
        keys: Option<Vec<Vec<u8>>>,
        out: &mut BatchBuilder,
    ) -> Result<()> {
        let mut reader = self.connect().await?;
        for db in reader.databases().await? {
            if !collection.is_empty() && collection != document::collection(db) {
                continue;
            }
            let keys = match &keys {
                Some(keys) => keys.clone(),
                None => first_keys(&mut reader, db).await?,
            };
            push_rows(&mut reader, db, &keys, BYTES_MAX, out).await?;
        }
        Ok(())
    }
}

async fn first_keys(reader: &mut KeyReader, db: u32) -> Result<Vec<Vec<u8>>> {
    let (mut cursor, mut keys) = reader.scan(db, "0").await?;
    while cursor != "0" && keys.len() < KEYS_MAX {
        let (next, more) = reader.scan(db, &cursor).await?;
        cursor = next;
        keys.extend(more);
    }
    keys.truncate(KEYS_MAX);
    Ok(keys)
}

/// Stops once `out` has more than `bytes_max`.
pub(super) async fn push_rows(
    reader: &mut KeyReader,
    db: u32,
    keys: &[Vec<u8>],
    bytes_max: usize,
    out: &mut BatchBuilder,
) -> Result<()> {
    let collection = document::collection(db);
    for keys in keys.chunks(KEYS_PER_READ) {
        if out.bytes() > bytes_max {
            break;
        }
        let found = keys.iter().zip(reader.read(db, keys, Query::Value).await?);
        for (key, mut entry) in found.filter_map(|(key, (entry, _))| Some((key, entry?))) {
            let (key, row) = (document::key(key)?, document::encode(&mut entry)?);
            let bare = Draft::bare(Operation::Snapshot, &collection, key.as_bytes());
            out.push(&Draft { document: Some((&row.dictionary, &row.value)), ..bare });
            if entry.expire_ms.is_some() && !reader.reports_expiry_time() {
                out.attach(&Details { looked_up: true, ..Details::default() });
            }
        }
    }
    Ok(())
}
