//! Tries transforms on real rows of a source, for `transform try` and `plan`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tidegate_proto::document::{self, Part};
use tidegate_proto::v1::{
    Check, Details, Operation, ShardSpec, ShownRow, TriedRow, TryTransformsResponse,
};
use tidegate_proto::{BatchBuilder, Draft, Key, Value};

use super::documents::{Maker, Variant, row};
use super::rewrite::Pass;
use super::secret::parts_of;
use super::{Earlier, SourceShape, Transformer, Transforms};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::blocking;
use crate::sources::Source;

/// How long rows are searched, and how many bytes of them are kept.
const SEARCH_MAX: Duration = Duration::from_secs(8);
const KEPT_BYTES_MAX: usize = 16 << 20;
const PAGE_BYTES: usize = 256 << 10;

/// The rows that `plan` takes for each table.
const SAMPLE_ROWS: usize = 200;

/// Which rows to try.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// As JSON, or for a key that is one text, that text. Empty for any.
    pub keys: Vec<String>,
    /// Empty for any.
    pub collection: String,
    /// The most rows.
    pub limit: usize,
}

impl Wanted {
    fn includes(&self, row: &Draft<'_>) -> bool {
        (self.collection.is_empty() || self.collection == row.collection)
            && (self.keys.is_empty() || is_named(row.key, &self.keys))
    }
}

/// Transforms with their source.
#[derive(Clone)]
pub struct Trial {
    transforms: Arc<Transforms>,
    source: Arc<dyn Source>,
    shape: SourceShape,
}

impl std::fmt::Debug for Trial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trial").finish_non_exhaustive()
    }
}

impl Trial {
    /// Fails as [`Transforms::shape_of`] does.
    pub async fn new(transforms: Arc<Transforms>, source: Arc<dyn Source>) -> Result<Self> {
        let shape = transforms.shape_of(&*source).await?;
        Ok(Self { transforms, source, shape })
    }

    /// The wanted rows before and after. Unless `reveal`, hidden values are masked before, too.
    pub async fn show(&self, wanted: &Wanted, reveal: bool) -> Result<TryTransformsResponse> {
        let mut rows = BatchBuilder::default();
        let is_whole = self.read(wanted, |_| true, &mut rows).await?;
        let is_found =
            |key: &String| rows.pending().any(|row| is_named(row.key, std::slice::from_ref(key)));
        let missing = (0..)
            .zip(&wanted.keys)
            .filter(|(_, key)| !is_found(key))
            .map(|(index, _)| index)
            .collect();
        let trial = self.clone();
        let rows = blocking("transforms", move || {
            let mut transformer =
                Transformer::new(Arc::clone(&trial.transforms), trial.shape.clone());
            rows.drafts()
                .map(|(draft, details)| Self::try_row(&mut transformer, draft, details, reveal))
                .collect()
        });
        let version = self.transforms.version().to_owned();
        Ok(TryTransformsResponse { version, rows: rows.await?, missing, cut_short: !is_whole })
    }

    fn try_row(
        transformer: &mut Transformer,
        draft: Draft<'_>,
        details: &[u8],
        reveal: bool,
    ) -> Result<TriedRow> {
        let (details, mut batch) =
            (Details::decode(details).unwrap_or_default(), BatchBuilder::default());
        batch.push(&draft);
        batch.attach(&details);
        transformer.apply(&mut batch, Earlier::Nothing)?;
        let mut tried = TriedRow { before: Some(shown(&draft)?), ..TriedRow::default() };
        if let Some((after, details)) = batch.drafts().next() {
            tried.error = Details::decode(details)
                .ok()
                .and_then(|it| it.failure)
                .map(|it| it.error)
                .unwrap_or_default();
            tried.after =
                (after.operation != Operation::Untransformed).then(|| shown(&after)).transpose()?;
        }
        if let Some(rules) = transformer.rules_of(draft.collection).filter(|_| !reveal) {
            let mut maker = Maker::default();
            let made = row(draft.key, draft.document.unwrap_or_default())
                .and_then(|row| maker.make(&rules, (None, Pass::Masking), row, &details.layout));
            let mut before =
                shown(&Draft { document: made.ok().map(|()| maker.variant()), ..draft })?;
            if rules.hides_key.is_some() {
                "\"***\"".clone_into(&mut before.key);
            }
            tried.before = Some(before);
        }
        Ok(tried)
    }

    /// For each table, what it does to some rows. It fails if those would be parked, or a key gives away
    /// a hidden value. Contains nothing from a row.
    pub async fn checks(&self) -> Result<Vec<Check>> {
        let (mut checks, mut samples) = (Vec::new(), BTreeMap::<_, Arc<BatchBuilder>>::new());
        for (index, table) in self.transforms.tables.iter().enumerate() {
            if !samples.contains_key(&table.collection) {
                let only =
                    Some(&table.collection[..]).filter(|it| !it.contains('*')).unwrap_or_default();
                let (wanted, mut rows) = (
                    Wanted { collection: only.to_owned(), limit: SAMPLE_ROWS, ..Wanted::default() },
                    BatchBuilder::default(),
                );
                self.read(&wanted, |it| table.is_for(it), &mut rows).await?;
                samples.insert(&table.collection, rows.into());
            }
            let (trial, rows) = (self.clone(), Arc::clone(&samples[&table.collection]));
            let found =
                blocking("transforms", move || trial.check(&trial.transforms.tables[index], &rows))
                    .await?;
            checks.push(Check { name: format!("transform {}", index + 1), ..found });
        }
        Ok(checks)
    }

    fn check(&self, table: &super::Table, rows: &BatchBuilder) -> Result<Check> {
        let failed = |detail, remedy: &str| {
            Ok(Check { detail, remedy: remedy.to_owned(), ..Check::default() })
        };
        let mut transformer = Transformer::new(Arc::clone(&self.transforms), self.shape.clone());
        let (mut passing, mut errors, mut unseen) =
            (0, Vec::new(), table.paths().collect::<BTreeSet<_>>());
        for (draft, details) in rows.drafts() {
            let tried = Self::try_row(&mut transformer, draft, details, true)?;
            passing += usize::from(tried.after.is_some());
            errors.extend(Some(tried.error).filter(|error| !error.is_empty()));
            let (dictionary, value) = draft.document.unwrap_or_default();
            let document = document::decode(dictionary, value).map_err(damaged)?;
            unseen.retain(|path| values_at(&document, path).is_empty());
            let is_open =
                transformer.rules_of(draft.collection).is_some_and(|it| it.hides_key.is_none());
            let key = parts_of(draft.key)?
                .into_iter()
                .filter(|part| is_open && matches!(part, Value::String(_)))
                .collect::<Vec<_>>();
            if let Some((path, _)) = table
                .hidden
                .iter()
                .find(|(path, _)| values_at(&document, path).iter().any(|it| key.contains(it)))
            {
                return failed(
                    format!("a key has the value of {path}, which is to be hidden"),
                    "add \"$key\" to `hash` or `tokenise`, with a `secret`",
                );
            }
        }
        if let Some(first) = errors.first() {
            let detail =
                format!("{} of {} sample rows would be parked: {first}", errors.len(), rows.len());
            return failed(
                detail,
                "see them with `tidegate transform try`; change the transform, or apply it with --force",
            );
        }
        let version = self.transforms.version();
        let detail = match Vec::from_iter(unseen.into_iter().map(String::as_str)).join(", ") {
            _ if rows.is_empty() => format!(
                "warning: no row of {} was found to try it on; version {version}",
                table.collection
            ),
            unseen if unseen.is_empty() => {
                format!("{passing} of {} sample rows pass; version {version}", rows.len())
            }
            unseen => format!(
                "warning: none of {} sample rows has {unseen}; {passing} pass; version {version}",
                rows.len()
            ),
        };
        Ok(Check { passed: true, detail, ..Check::default() })
    }

    /// Returns false if the search was given up.
    async fn read(
        &self,
        wanted: &Wanted,
        is_of: impl Fn(&str) -> bool,
        out: &mut BatchBuilder,
    ) -> Result<bool> {
        // Returns whether more rows are wanted.
        let mut take = |page: &BatchBuilder| {
            let has_room =
                |out: &BatchBuilder| out.len() < wanted.limit && out.bytes() < KEPT_BYTES_MAX;
            let mut rows = page
                .drafts()
                .filter(|(draft, _)| is_of(draft.collection) && wanted.includes(draft));
            while let Some((draft, details)) = rows.next().filter(|_| has_room(out)) {
                out.push(&draft);
                out.attach(&Details::decode(details).unwrap_or_default());
            }
            has_room(out)
        };
        let searched = tokio::time::timeout(SEARCH_MAX, self.search(wanted, &mut take)).await;
        searched.map_or(Ok(false), |done| done.map(|()| true))
    }

    async fn search(
        &self,
        wanted: &Wanted,
        take: &mut impl FnMut(&BatchBuilder) -> bool,
    ) -> Result<()> {
        let mut page = BatchBuilder::default();
        if self.source.look_up(&wanted.collection, &wanted.keys, &mut page).await? {
            take(&page);
            return Ok(());
        }
        for shard in self.source.discover().await? {
            if !self.search_shard(&shard, &wanted.collection, take).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether more rows are wanted.
    async fn search_shard(
        &self,
        shard: &ShardSpec,
        collection: &str,
        take: &mut impl FnMut(&BatchBuilder) -> bool,
    ) -> Result<bool> {
        let (mut page, mut wants_more) = (BatchBuilder::default(), true);
        for chunk in 0..self.source.anchor_of(shard, collection).await?.chunks {
            let (mut reader, mut is_done) =
                (self.source.chunk_of(shard, collection, chunk, &[]).await?, false);
            while wants_more && !is_done {
                page.clear();
                is_done = reader.page(&mut page, PAGE_BYTES).await?.done;
                wants_more = take(&page);
                tokio::task::yield_now().await;
            }
            if !wants_more {
                break;
            }
        }
        Ok(wants_more)
    }
}

fn is_named(key: &[u8], names: &[String]) -> bool {
    let json = Key::from_bytes(Bytes::copy_from_slice(key)).to_string();
    names.iter().any(|name| *name == json || Key::string(name).is_ok_and(|it| it.as_bytes() == key))
}

/// All values at `path`, through arrays and names with dots.
fn values_at<'v>(value: &'v Value, path: &str) -> Vec<&'v Value> {
    if let Value::Array(members) = value {
        return members.iter().flat_map(|member| values_at(member, path)).collect();
    }
    let Value::Object(fields) = value else { return Vec::new() };
    let each =
        fields.iter().filter_map(|(name, field)| match path.strip_prefix(name.as_str())? {
            "" => Some(vec![field]),
            rest => Some(values_at(field, rest.strip_prefix('.')?)),
        });
    each.flatten().collect()
}

fn shown(draft: &Draft<'_>) -> Result<ShownRow> {
    let json = |(dictionary, value): Variant<'_>| {
        let mut json = Vec::new();
        Part::new(document::Dictionary::parse(dictionary)?, value)
            .write_json(&mut json)
            .map(|()| json)
    };
    let json =
        draft.document.map(json).transpose().map_err(damaged)?.unwrap_or_else(|| b"null".to_vec());
    let key = Key::from_bytes(Bytes::copy_from_slice(draft.key)).to_string();
    Ok(ShownRow {
        collection: draft.collection.to_owned(),
        key,
        document: String::from_utf8_lossy(&json).into_owned(),
    })
}

fn damaged(error: tidegate_proto::DocumentError) -> Error {
    Error::new(ErrorKind::Corrupt, "a row of the source does not decode").because(error)
}
