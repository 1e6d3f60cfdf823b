//! The manifests of windows in a folder or a bucket: `FOLDER/NUMBER.json`, with 20 digits. Creating
//! one publishes its window.

use super::{CreateOutcome, Store};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::{Manifest, SinkShard};

#[derive(Debug)]
pub(in crate::sinks) struct Manifests {
    store: Store,
    folder: String,
    /// The sink's `path`.
    root: String,
    pub(in crate::sinks) of: SinkShard,
    /// The last that was published.
    last: Option<Manifest>,
}

impl Manifests {
    pub(in crate::sinks) fn new(store: Store, root: &str, folder: String, of: SinkShard) -> Self {
        Self { store, folder, root: root.trim_end_matches('/').to_owned(), of, last: None }
    }

    pub(in crate::sinks) async fn get(&self, number: u64) -> Result<Option<Manifest>> {
        if let Some(last) = self.last.as_ref().filter(|it| it.window().number == number) {
            return Ok(Some(last.clone()));
        }
        let Some(bytes) = self.store.get(&self.path(number)).await? else { return Ok(None) };
        let (place, manifest) =
            (self.place(number), Manifest::parse(bytes, &self.of, &self.place(number))?);
        if manifest.window().number != number {
            return Err(Error::new(
                ErrorKind::Corrupt,
                format!("{place} is of another window; restore it"),
            ));
        }
        Ok(Some(manifest))
    }

    /// The first with this number or a higher one.
    #[cfg(feature = "delta")]
    pub(in crate::sinks) async fn first_from(&self, number: u64) -> Result<Option<Manifest>> {
        if let Some(found) = self.get(number).await? {
            return Ok(Some(found));
        }
        match self.numbers_after(number).await?.first() {
            Some(number) => self.get(*number).await,
            None => Ok(None),
        }
    }

    pub(in crate::sinks) async fn newest(&self) -> Result<Option<Manifest>> {
        match self.numbers_after(0).await?.last() {
            Some(number) => self.get(*number).await,
            None => Ok(None),
        }
    }

    /// Of the windows that are published, in order.
    pub(in crate::sinks) async fn numbers_after(&self, number: u64) -> Result<Vec<u64>> {
        let later = self.store.names_after(&self.folder, &self.path(number), usize::MAX).await?;
        let numbers = later
            .iter()
            .filter_map(|it| it.location.filename()?.strip_suffix(".json")?.parse().ok());
        let mut numbers = Vec::from_iter(numbers);
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Returns the manifest that the window has afterwards: an earlier one stays.
    pub(in crate::sinks) async fn create(&mut self, mut manifest: Manifest) -> Result<Manifest> {
        let number = manifest.window().number;
        if self.store.create(&self.path(number), manifest.bytes().clone()).await?
            == CreateOutcome::Existed
        {
            // A store may report a conflict with a write that then fails.
            let missing = Error::new(ErrorKind::Unknown, "another node is publishing the window");
            manifest = self.get(number).await?.ok_or(missing)?;
        }
        Ok(self.last.insert(manifest).clone())
    }

    pub(in crate::sinks) fn place(&self, number: u64) -> String {
        format!("{}/{}", self.root, self.path(number))
    }

    fn path(&self, number: u64) -> String {
        format!("{}/{number:020}.json", self.folder)
    }
}

impl Store {
    /// What is wrong with a file whose blake3 should be `hash`, if anything.
    #[cfg(any(feature = "delta", feature = "lake"))]
    pub(in crate::sinks) async fn damage(&self, path: &str, hash: &str) -> Result<Option<String>> {
        let Some(bytes) = self.get(path).await? else {
            return Ok(Some(format!("{path} is missing")));
        };
        let found =
            crate::kit::compute(self.name, move || Ok(blake3::hash(&bytes).to_hex())).await?;
        Ok((found.as_str() != hash).then(|| format!("{path} has changed")))
    }
}
