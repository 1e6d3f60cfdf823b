//! The fence: a link that stops all owners with lower epochs.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Chain, Link, hash_of};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::SinkShard;
use crate::sinks::lake::config::DocumentForm;
use crate::sinks::lake::manifest::{FORMAT, Kind, Manifest};
use crate::sinks::lake::{export_owner, names};
use crate::sinks::store::{CreateOutcome, Store};

/// How often to retry a fence whose place an earlier owner has taken.
const FENCE_TRIES_MAX: u32 = 16;

impl Chain {
    /// Finds the end and fences lower epochs. May be repeated after any error: an existing fence is
    /// not added again.
    pub(in crate::sinks::lake) async fn open(
        store: Store,
        shard: SinkShard,
        documents: DocumentForm,
    ) -> Result<Self> {
        let claimed = export_owner::is_claimed(&store, &shard, documents).await?;
        let mut chain = Self { store, shard, tail: None, claimed, documents };
        if let Some(number) = chain.find_end().await? {
            chain.tail = Some(chain.read(number).await?);
        }
        for _ in 0..FENCE_TRIES_MAX {
            match chain.owner()? {
                Some(epoch) if epoch > chain.shard.epoch.0 => return Err(chain.fenced(epoch)),
                Some(epoch) if epoch == chain.shard.epoch.0 => return Ok(chain),
                Some(_) | None => {}
            }
            if chain.fence().await? {
                return Ok(chain);
            }
        }
        Err(Error::new(
            ErrorKind::Unavailable,
            "another owner keeps writing to the lake's manifests",
        ))
    }

    /// The epoch that wrote the last link; `None` if there is none, or if it belongs to an export
    /// that may be replaced.
    fn owner(&self) -> Result<Option<u64>> {
        let Some(Link { manifest, .. }) = &self.tail else { return Ok(None) };
        Ok(manifest.is_of(&self.shard)?.then_some(manifest.epoch))
    }

    /// Appends a fence. Returns `false` if another link took its place; that one is then the last
    /// link known.
    async fn fence(&mut self) -> Result<bool> {
        let (to, records) = self.counts();
        let fence = self.with_place(Manifest {
            format: FORMAT,
            kind: Kind::Fence,
            number: 0,
            export: self.shard.export.clone(),
            uid: self.shard.uid.clone(),
            shard: self.shard.shard.clone(),
            epoch: self.shard.epoch.0,
            from: to + 1,
            to,
            skipped: None,
            changes: None,
            records,
            progress: self.tail.as_ref().and_then(|link| link.manifest.progress.clone()),
            operations: BTreeMap::new(),
            files: Vec::new(),
            previous: None,
        });
        let (number, bytes) = (fence.number, fence.encode()?);
        let path = names::manifest(&self.shard, number);
        let created = self.store.create_racing(&path, Bytes::copy_from_slice(&bytes)).await;
        // If the fence was created after all, the next opening finds it.
        let created = created.map_err(|error| {
            let is_unknown = error.kind() == ErrorKind::Unknown;
            let unavailable = || Error::new(ErrorKind::Unavailable, "fence earlier owners");
            if is_unknown { unavailable().because(error) } else { error }
        })?;
        if created == CreateOutcome::Existed {
            self.tail = Some(self.read(number).await?);
            return Ok(false);
        }
        self.tail = Some(Link { manifest: fence, hash: hash_of(&bytes) });
        Ok(true)
    }

    /// Why this owner's link is not the one at its place.
    pub(super) fn displaced(&self, by: &Manifest) -> Error {
        if by.epoch > self.shard.epoch.0 {
            return self.fenced(by.epoch);
        }
        let what = format!(
            "manifest {} of shard {} is not the one that this owner wrote; reopen the lake",
            by.number, self.shard.shard
        );
        Error::new(ErrorKind::Unknown, what)
    }

    fn fenced(&self, epoch: u64) -> Error {
        let SinkShard { shard, epoch: own, .. } = &self.shard;
        Error::new(
            ErrorKind::Fenced,
            format!("shard {shard} has epoch {epoch} in the lake, this owner has {own}"),
        )
    }
}
