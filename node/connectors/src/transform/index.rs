//! The key index as a source that computes changes from it must see it.
//!
//! The index has what was captured, after transforms. So it is asked under the transformed names, and
//! no transformed document is handed out: the source reads such a key back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::rules::Rules;
use super::table::{Hide, Table};
use super::{SourceShape, Transforms, refuse};
use crate::error::Result;
use crate::sources::{Captured, Known, Last};

/// In `Progress.transform`, where empty means unchanged.
const NONE: &str = "none";

/// Sorts after every key.
const END: [u8; 64] = [0xff; 64];

type Keys = Vec<(String, Vec<u8>)>;

/// Fails unless the source's keys can be found from those in the index.
pub(super) fn check(tables: &[Table]) -> Result<()> {
    if tables.iter().any(|table| table.hides_key(&SourceShape::default()) == Some(Hide::Hash)) {
        return Err(refuse(
            "[[transform]]: keys of Redis can only be hidden by tokenise = [\"$key\"], as they must be read back",
        ));
    }
    for table in tables.iter().filter(|table| !table.routes.is_empty()) {
        let is_database =
            |name: &str| name.strip_prefix("db").is_some_and(|it| it.parse::<u32>().is_ok());
        let others = || {
            tables.iter().filter(|it| it.collection != table.collection).flat_map(|it| &it.routes)
        };
        let is_shared = |to: &String| {
            *to != table.collection && (is_database(to) || others().any(|(other, _)| other == to))
        };
        if !is_database(&table.collection) || table.routes.iter().any(|(to, _)| is_shared(to)) {
            return Err(refuse(
                "[[transform]]: a route of Redis needs one database, such as collection = \"db0\", and collections of its own to go to",
            ));
        }
    }
    Ok(())
}

/// An index, as if no transforms had run.
pub struct TransformedIndex {
    inner: Arc<dyn Captured>,
    transforms: Arc<Transforms>,
    shape: SourceShape,
    /// All its rows have passed these transforms. Until then it is not exact, so the source reads
    /// everything again.
    is_current: AtomicBool,
    recorded: String,
}

impl std::fmt::Debug for TransformedIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransformedIndex").finish_non_exhaustive()
    }
}

impl TransformedIndex {
    /// `recorded` is the shard's `Progress.transform`.
    #[must_use]
    pub fn new(
        inner: Arc<dyn Captured>,
        transforms: Arc<Transforms>,
        shape: SourceShape,
        recorded: &str,
    ) -> Self {
        let is_current =
            AtomicBool::new(transforms.version() == if recorded == NONE { "" } else { recorded });
        Self { inner, transforms, shape, is_current, recorded: recorded.to_owned() }
    }

    /// What `Progress.transform` is by now.
    #[must_use]
    pub fn version(&self) -> &str {
        match (self.is_current.load(Ordering::Relaxed), self.transforms.version()) {
            (true, "") if !self.recorded.is_empty() => NONE,
            (true, version) => version,
            (false, _) => &self.recorded,
        }
    }

    fn tables<'a>(&'a self, collection: &'a str) -> impl Iterator<Item = &'a Table> {
        self.transforms.tables.iter().filter(move |table| table.is_for(collection))
    }

    fn hiding(&self, collection: &str) -> Option<&super::Keys> {
        self.transforms
            .keys
            .as_ref()
            .filter(|_| self.tables(collection).any(|it| it.hides_key(&self.shape).is_some()))
    }

    fn stored(&self, collection: &str, key: &[u8]) -> Result<Vec<u8>> {
        match self.hiding(collection).filter(|_| !key.is_empty()) {
            Some(keys) => Ok(keys.hide_key(Hide::Tokenise, key)?.as_bytes().to_vec()),
            None => Ok(key.to_vec()),
        }
    }

    /// Up to `most` keys of one collection of the source after `after`, all as stored.
    fn stored_after(&self, collection: &str, after: &[u8], most: usize) -> Result<Vec<Vec<u8>>> {
        let rules = Rules::of(&self.transforms, &self.shape, collection, &[]);
        let mut keys = Vec::new();
        for target in rules.unwrap_or_else(|| Rules::none(collection)).targets {
            let page = self.inner.keys_after(&target, after, most)?.into_iter();
            keys.extend(page.filter(|(of, _)| *of == target).map(|(_, key)| key));
        }
        keys.sort_unstable();
        keys.dedup();
        keys.truncate(most);
        Ok(keys)
    }

    /// The source's collection after this one, in the order of the index.
    fn next_collection(&self, after: &str) -> Result<Option<String>> {
        let routed = || self.transforms.tables.iter().filter(|table| !table.routes.is_empty());
        let is_target =
            |name: &String| routed().flat_map(|table| &table.routes).any(|(to, _)| to == name);
        let next = |after: &str| {
            self.inner.keys_after(after, &END, 1).map(|mut it| it.pop().map(|(name, _)| name))
        };
        let mut stored = next(after)?;
        while let Some(name) = stored.as_ref().filter(|name| is_target(name)) {
            stored = next(name)?;
        }
        let later = routed()
            .map(|table| table.collection.clone())
            .filter(|it| (it.len(), &it[..]) > (after.len(), after));
        Ok(later.chain(stored).min_by(|one, two| (one.len(), one).cmp(&(two.len(), two))))
    }
}

impl Captured for TransformedIndex {
    fn known(&self) -> Result<Known> {
        let known = self.inner.known()?;
        Ok(Known { exact: known.exact && self.is_current.load(Ordering::Relaxed), ..known })
    }

    fn last(&self, collection: &str, key: &[u8]) -> Result<Option<Last>> {
        if !self.is_current.load(Ordering::Relaxed)
            || self.tables(collection).any(|it| it.condition.is_some() || !it.routes.is_empty())
        {
            return Ok(Some(Last::Unknown));
        }
        match self.tables(collection).next() {
            Some(_) => Ok(self
                .inner
                .last(collection, &self.stored(collection, key)?)?
                .map(|_| Last::Unknown)),
            None => self.inner.last(collection, key),
        }
    }

    fn keys_after(&self, collection: &str, key: &[u8], most: usize) -> Result<Keys> {
        if !self.transforms.moves_rows(&self.shape) {
            return self.inner.keys_after(collection, key, most);
        }
        let (mut next, mut after, mut found) =
            (Some(collection.to_owned()), self.stored(collection, key)?, Keys::new());
        while let Some(collection) = next.filter(|_| found.len() < most) {
            for key in
                self.stored_after(&collection, &std::mem::take(&mut after), most - found.len())?
            {
                let revealed =
                    self.hiding(&collection).map(|keys| keys.reveal_key(&key)).transpose()?;
                found.push((collection.clone(), revealed.map_or(key, |it| it.as_bytes().to_vec())));
            }
            next = self.next_collection(&collection)?;
        }
        Ok(found)
    }

    fn mark(&self, keys: &[(String, Vec<u8>)]) -> Result<()> {
        let stored = keys
            .iter()
            .map(|(collection, key)| Ok((collection.clone(), self.stored(collection, key)?)));
        self.inner.mark(&stored.collect::<Result<Keys>>()?)
    }

    fn is_marked(&self, collection: &str, key: &[u8]) -> Result<bool> {
        self.inner.is_marked(collection, &self.stored(collection, key)?)
    }

    fn clear_marks(&self) -> Result<()> {
        self.inner.clear_marks()
    }

    fn settle(&self) -> Result<()> {
        self.inner.settle().map(|()| self.is_current.store(true, Ordering::Relaxed))
    }
}
