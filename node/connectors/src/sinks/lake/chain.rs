//! A shard's chain of manifests: finds its end and appends links.

mod fence; // keeps older owners from writing

use std::collections::BTreeSet;

use bytes::Bytes;

use super::config::DocumentForm;
use super::export_owner;
use super::manifest::Manifest;
use super::names;
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::store::{CreateOutcome, Store};
use crate::sinks::{Committed, SinkShard};

/// The most manifests that may be added during the search for the end.
const LATE_MAX: usize = 100_000;

/// The chain as this owner knows it. A link is only added after the last one, by creating a file
/// that must not exist yet: if two owners try, one succeeds. A fence stops all lower epochs.
#[derive(Debug)]
pub(super) struct Chain {
    store: Store,
    shard: SinkShard,
    tail: Option<Link>,
    /// Whether the export's folder is known to belong to this export.
    claimed: bool,
    documents: DocumentForm,
}

#[derive(Clone, Debug)]
struct Link {
    manifest: Manifest,
    hash: String,
}

impl Chain {
    /// What the lake has of the shard.
    pub(super) fn committed(&self) -> Result<Option<Committed>> {
        self.tail.as_ref().map_or(Ok(None), |link| link.manifest.committed())
    }

    /// The last sequence that the lake has, or 0, and the number of changes.
    pub(super) fn counts(&self) -> (u64, u64) {
        self.tail.as_ref().map_or((0, 0), |link| (link.manifest.to, link.manifest.records))
    }

    /// The number of the last link; 0 if there is none.
    pub(super) fn length(&self) -> u64 {
        self.tail.as_ref().map_or(0, |link| link.manifest.number)
    }

    /// Claims the export's folder. Call this before delivering anything. `Config` if the folder
    /// belongs to another export.
    pub(super) async fn claim(&mut self) -> Result<()> {
        if !self.claimed {
            export_owner::claim(&self.store, &self.shard, self.documents).await?;
            self.claimed = true;
        }
        Ok(())
    }

    /// Appends a commit, after setting its place in the chain. The call may be repeated if its
    /// outcome is unknown: the same commit is not added twice.
    pub(super) async fn append(&mut self, commit: &Manifest) -> Result<()> {
        let first = commit.skipped.map_or(commit.from, |lost| lost.from);
        if first != self.counts().0 + 1 {
            let what = format!("the lake does not end before change {first}; reopen it");
            return Err(Error::new(ErrorKind::Unknown, what));
        }
        let commit = self.with_place(commit.clone());
        let (number, bytes) = (commit.number, commit.encode()?);
        if self.create(number, &bytes).await? == CreateOutcome::Existed {
            let found = self.read(number).await?;
            if found.manifest != commit {
                return Err(self.displaced(&found.manifest));
            }
        }
        self.tail = Some(Link { manifest: commit, hash: hash_of(&bytes) });
        Ok(())
    }

    /// Reads manifest `number` of `shard`'s chain.
    pub(super) async fn manifest(
        store: &Store,
        shard: &SinkShard,
        number: u64,
    ) -> Result<Manifest> {
        Ok(read(store, shard, number).await?.manifest)
    }

    fn with_place(&self, manifest: Manifest) -> Manifest {
        let previous = self.tail.as_ref().map(|link| link.hash.clone());
        Manifest { number: self.length() + 1, previous, ..manifest }
    }

    async fn create(&self, number: u64, bytes: &[u8]) -> Result<CreateOutcome> {
        let path = names::manifest(&self.shard, number);
        self.store.create(&path, Bytes::copy_from_slice(bytes)).await
    }

    async fn read(&self, number: u64) -> Result<Link> {
        read(&self.store, &self.shard, number).await
    }

    /// The number of the last link. Takes about twice log2 of it requests, and one listing of what
    /// follows.
    async fn find_end(&self) -> Result<Option<u64>> {
        let mut found = 0;
        let mut step = 1;
        while self.has(found + step).await? {
            found += step;
            step *= 2;
        }
        while step > 1 {
            step /= 2;
            if self.has(found + step).await? {
                found += step;
            }
        }
        let end = self.check_no_link_follows(found).await?;
        Ok((end > 0).then_some(end))
    }

    async fn has(&self, number: u64) -> Result<bool> {
        self.store.exists(&names::manifest(&self.shard, number)).await
    }

    /// The end, which may have moved if an owner added links in the meantime. If links follow a
    /// missing one, manifests were deleted: continuing in the hole would deliver changes twice.
    async fn check_no_link_follows(&self, end: u64) -> Result<u64> {
        let folder = names::manifest_folder(&self.shard);
        let offset = names::manifest(&self.shard, end);
        let listed = self.store.names_after(&folder, &offset, LATE_MAX).await?;
        let numbers = listed.iter().filter_map(|object| object.location.filename());
        let later: BTreeSet<u64> = numbers.filter_map(names::manifest_number).collect();
        let last = later.last().copied().unwrap_or(end);
        for number in end + 1..=last {
            if !later.contains(&number) && !self.has(number).await? {
                let what = format!(
                    "manifest {number} of shard {} is missing in the lake, and later ones are \
                     there; restore it",
                    self.shard.shard
                );
                return Err(Error::new(ErrorKind::Corrupt, what));
            }
        }
        Ok(last)
    }
}

async fn read(store: &Store, shard: &SinkShard, number: u64) -> Result<Link> {
    let bytes = store.get(&names::manifest(shard, number)).await?.ok_or_else(|| {
        // A store may report a conflict with a write that then failed.
        let what = format!("manifest {number} of shard {} does not exist", shard.shard);
        Error::new(ErrorKind::Unknown, what)
    })?;
    let manifest = Manifest::decode(&bytes, shard, number)?;
    Ok(Link { manifest, hash: hash_of(&bytes) })
}

fn hash_of(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex().to_string()
}
