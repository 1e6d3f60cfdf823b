//! Decides what becomes of each change.
//!
//! ```text
//!   where the row was   where it goes   changes
//!   nowhere             A               insert in A
//!   A                   A               update in A
//!   A                   B, or nowhere   delete in A; insert in B
//!   unknown             B, or nowhere   delete in all other targets; upsert in B
//!   anywhere            (deleted)       delete in all targets
//!   anywhere            (a failure)     untransformed in all targets
//! ```

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tidegate_proto::document::{BUILT_BYTES_MAX, Dictionary, Part};
use tidegate_proto::v1::{Change, Details, Failure, Operation};
use tidegate_proto::{BatchBuilder, Draft, PAYLOAD_BYTES_MAX};

use super::documents::{Maker, Variant, forget_update, row};
use super::rewrite::Pass;
use super::rules::Rules;
use super::{SourceShape, Transforms};
use crate::error::{Error, ErrorKind, Result};
use crate::expression::{Fault, Row};

/// Of a transformed batch, with room for the marks of gaps and for its progress.
const BATCH_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - (2 << 20);

/// What is known of the keys of a batch, beyond what its changes say.
#[derive(Clone, Copy)]
pub enum Earlier<'a> {
    /// Nothing.
    Unknown,
    /// These are rows of a first snapshot: no sink has their keys.
    Nothing,
    /// Whether a collection had a key at the end of the previous batch.
    Index(&'a dyn Fn(&str, &[u8]) -> Result<bool>),
}

impl std::fmt::Debug for Earlier<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Earlier")
    }
}

/// Where a row was before its change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Was {
    Unknown,
    Nowhere,
    In(usize),
}

/// Transforms the batches of one reader or writer.
#[derive(Debug)]
pub struct Transformer {
    transforms: Arc<Transforms>,
    shape: SourceShape,
    rules: HashMap<String, Option<Arc<Rules>>>,
    after: Maker,
    before: Maker,
    update: Maker,
    out: BatchBuilder,
    /// With [`Earlier::Index`]: the keys of the batch so far that may be in a target.
    written: HashSet<Vec<u8>>,
}

/// A change of the source.
struct Input<'a> {
    rules: &'a Rules,
    draft: Draft<'a>,
    /// Its key, hidden if it is to be.
    key: &'a [u8],
    details: Option<Details>,
    earlier: Earlier<'a>,
}

impl Input<'_> {
    fn layout(&self) -> &[u8] {
        self.details.as_ref().map_or(&[], |it| &it.layout)
    }

    /// Its details for a change without documents.
    fn bare_details(&self) -> Option<Details> {
        let mut details = self.details.clone()?;
        forget_update(&mut details);
        Some(Details {
            layout: Bytes::new(),
            before_layout: Bytes::new(),
            shortened: false,
            ..details
        })
    }
}

impl Transformer {
    /// For the changes of a source of this shape.
    #[must_use]
    pub fn new(transforms: Arc<Transforms>, shape: SourceShape) -> Self {
        let (rules, after, before, update, out, written) = Default::default();
        Self { transforms, shape, rules, after, before, update, out, written }
    }

    /// Replaces the changes of `batch` by what the transforms make of them. CPU-bound.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the batch grows too large: read it again, with [`Transforms::portion`].
    pub fn apply(&mut self, batch: &mut BatchBuilder, earlier: Earlier<'_>) -> Result<()> {
        if self.transforms.is_empty() {
            return Ok(());
        }
        self.out.clear();
        self.written.clear();
        // Most changes have the collection and the dictionary of the one before.
        let (mut collection, mut rules, mut names) = (None, None, None);
        for (draft, details) in batch.drafts() {
            if collection.replace(draft.collection) != Some(draft.collection) {
                rules = self.rules_of(draft.collection);
            }
            let details = (!details.is_empty()).then(|| Details::decode(details)).transpose();
            let details = details
                .map_err(|error| Error::new(ErrorKind::Corrupt, "read a change").because(error))?;
            let Some(rules) = rules.as_deref().filter(|_| draft.operation != Operation::Gap) else {
                push(&mut self.out, &draft, details.as_ref());
                continue;
            };
            let keys = self.transforms.keys.as_ref().zip(rules.hides_key);
            let hidden = keys.map(|(keys, how)| keys.hide_key(how, draft.key)).transpose()?;
            let key = hidden.as_ref().map_or(draft.key, |key| key.as_bytes());
            let document = draft.document.map(|it| part(it, &mut names)).transpose()?;
            self.change(Input { rules, draft, key, details, earlier }, document)?;
            if self.out.bytes() > BATCH_BYTES_MAX {
                return Err(self.transforms.overflow());
            }
        }
        self.out.name_transform(self.transforms.version());
        std::mem::swap(batch, &mut self.out);
        Ok(())
    }

    pub(super) fn rules_of(&mut self, collection: &str) -> Option<Arc<Rules>> {
        if !self.rules.contains_key(collection) {
            let rules = Rules::of(&self.transforms, &self.shape, collection, &[]);
            self.rules.insert(collection.to_owned(), rules.map(Arc::new));
        }
        self.rules[collection].clone()
    }

    fn change(&mut self, mut input: Input<'_>, document: Option<Part<'_>>) -> Result<()> {
        let (rules, row) =
            (input.rules, document.map(|document| Row { key: input.draft.key, document }));
        let goes = match row.map(|row| self.make_after(rules, row, input.layout())).transpose() {
            Ok(goes) => goes.flatten(),
            Err(error) => {
                self.fail(&input, row, error);
                return Ok(());
            }
        };
        let (was, has_before) = self.make_before(&input);
        let mut operation = input.draft.operation;
        for (target, collection) in
            rules.targets.iter().enumerate().filter(|(at, _)| goes != Some(*at))
        {
            if row.is_none() || self.may_have(&input, was, target)? {
                let before = (has_before && was == Was::In(target)).then(|| self.before.variant());
                let details = input.bare_details().map(|it| Details {
                    before_layout: before.map(|_| self.before.layout()).unwrap_or_default(),
                    ..it
                });
                let delete = Draft::bare(Operation::Delete, collection, input.key);
                push(
                    &mut self.out,
                    &Draft { before, committed_ms: input.draft.committed_ms, ..delete },
                    details.as_ref(),
                );
            }
        }
        let Some(target) = goes else { return Ok(()) };
        let stays = rules.is_fixed() || was == Was::In(target);
        if operation == Operation::Update && !stays {
            operation = if was == Was::Unknown { Operation::Upsert } else { Operation::Insert };
        }
        let before = (has_before && stays).then(|| self.before.variant());
        if let Some(details) = &mut input.details {
            (details.layout, details.before_layout) =
                (self.after.layout(), before.map(|_| self.before.layout()).unwrap_or_default());
            if operation == Operation::Insert {
                forget_update(details);
            } else {
                self.update.make_update(rules, self.transforms.keys.as_ref(), details);
            }
        }
        let (collection, document) = (&rules.targets[target][..], Some(self.after.variant()));
        let draft =
            Draft { operation, collection, key: input.key, document, before, ..input.draft };
        push(&mut self.out, &draft, input.details.as_ref());
        self.note_written(&input);
        Ok(())
    }

    /// Returns the index of its target; `None` if it is left out.
    fn make_after(
        &mut self,
        rules: &Rules,
        row: Row<'_>,
        layout: &[u8],
    ) -> Result<Option<usize>, Fault> {
        let Some(target) = rules.place(row)? else { return Ok(None) };
        self.after
            .make(rules, (self.transforms.keys.as_ref(), Pass::All), row, layout)
            .map(|()| Some(target))
    }

    /// Also returns whether the document before the change was made.
    fn make_before(&mut self, input: &Input<'_>) -> (Was, bool) {
        let (rules, draft) = (input.rules, &input.draft);
        if draft.operation == Operation::Insert || matches!(input.earlier, Earlier::Nothing) {
            return (Was::Nowhere, false);
        }
        // A document that was looked up may have gone elsewhere than its own change did.
        let is_sure = rules.is_fixed() || input.details.as_ref().is_none_or(|it| !it.looked_up);
        let Some(Ok(row)) = draft.before.filter(|_| is_sure).map(|it| row(draft.key, it)) else {
            return (Was::Unknown, false);
        };
        let layout = input.details.as_ref().map_or(&[][..], |it| &it.before_layout);
        match rules.place(row) {
            Ok(None) => (Was::Nowhere, false),
            Ok(Some(target)) => match self.before.make(
                rules,
                (self.transforms.keys.as_ref(), Pass::All),
                row,
                layout,
            ) {
                Ok(()) => (Was::In(target), true),
                // It was parked, so the row is where some earlier change has left it.
                Err(_) => (Was::Unknown, false),
            },
            Err(_) => (Was::Unknown, false),
        }
    }

    fn may_have(&self, input: &Input<'_>, was: Was, target: usize) -> Result<bool> {
        match (was, input.earlier) {
            (Was::Unknown, Earlier::Index(had)) => {
                Ok(self.written.contains(input.key)
                    || had(&input.rules.targets[target], input.key)?)
            }
            (Was::Unknown, Earlier::Unknown | Earlier::Nothing) => Ok(true),
            (Was::Nowhere | Was::In(_), _) => Ok(was == Was::In(target)),
        }
    }

    fn note_written(&mut self, input: &Input<'_>) {
        if matches!(input.earlier, Earlier::Index(_)) && !input.rules.is_fixed() {
            self.written.insert(input.key.to_vec());
        }
    }

    /// Each target gets the failure: later changes of the key must wait in all of them.
    fn fail(&mut self, input: &Input<'_>, row: Option<Row<'_>>, error: Fault) {
        let (rules, how) = (input.rules, (self.transforms.keys.as_ref(), Pass::Hiding));
        let is_made =
            row.is_some_and(|row| self.after.make(rules, how, row, input.layout()).is_ok());
        let fits =
            |it: &Variant<'_>| (it.0.len() + it.1.len()) * rules.targets.len() <= BUILT_BYTES_MAX;
        let kept = is_made.then(|| self.after.variant()).filter(fits);
        let (dictionary, document) = kept.unwrap_or_default();
        let failure = Failure {
            error,
            operation: input.draft.operation.into(),
            collection: input.draft.collection.to_owned(),
            dictionary: Bytes::copy_from_slice(dictionary),
            document: Bytes::copy_from_slice(document),
            hidden: rules.hidden.clone(),
            kept: rules.kept.clone(),
        };
        let layout = kept.map(|_| self.after.layout()).unwrap_or_default();
        let details = Details {
            layout,
            failure: Some(failure.into()),
            ..input.bare_details().unwrap_or_default()
        };
        for target in &rules.targets {
            let bare = Draft::bare(Operation::Untransformed, target, input.key);
            push(
                &mut self.out,
                &Draft { committed_ms: input.draft.committed_ms, ..bare },
                Some(&details),
            );
        }
        self.note_written(input);
    }

    /// Tries again on an untransformed change of the collection `target`, and returns a batch with
    /// one change of that: the row, or a delete if that goes elsewhere or is left out.
    pub fn mend(&mut self, target: &str, change: &Change) -> Result<BatchBuilder, Fault> {
        let (Some(details), Some(failure)) = (change.details.as_deref(), change.failure()) else {
            return Err("the change does not say why it is untransformed".to_owned());
        };
        if failure.document.is_empty() {
            return Err(failure.error.clone());
        }
        let rules = Rules::of(&self.transforms, &self.shape, &failure.collection, &failure.hidden);
        let rules = rules.unwrap_or_else(|| Rules::none(&failure.collection));
        rules.check_kept(failure)?;
        let goes = self.make_after(
            &rules,
            row(&change.key, (&failure.dictionary, &failure.document))?,
            &details.layout,
        )?;
        let goes = goes.map(|at| &rules.targets[at][..]);
        if goes.is_some_and(|_| !rules.targets.iter().any(|it| it == target)) {
            return Err("the transforms no longer write this collection; purge the change, and read the row again with `tidegate snapshot start`".to_owned());
        }
        let mut draft = Draft {
            committed_ms: change.committed_ms,
            ..Draft::bare(Operation::Delete, target, &change.key)
        };
        let mut details = Details { failure: None, layout: Bytes::new(), ..details.clone() };
        if goes == Some(target) {
            let is_vague = failure.operation() == Operation::Update && !rules.is_fixed();
            draft.operation = if is_vague { Operation::Upsert } else { failure.operation() };
            (draft.document, details.layout) = (Some(self.after.variant()), self.after.layout());
        }
        let mut out = BatchBuilder::default();
        push(&mut out, &draft, Some(&details).filter(|it| **it != Details::default()));
        out.name_transform(self.transforms.version());
        Ok(out)
    }
}

/// Parses the dictionary only if it is not that of `known`.
fn part<'a>(
    (names, value): Variant<'a>,
    known: &mut Option<(&'a [u8], Dictionary<'a>)>,
) -> Result<Part<'a>> {
    let parsed = match known.filter(|(bytes, _)| std::ptr::eq(*bytes, names)) {
        Some((_, parsed)) => parsed,
        None => Dictionary::parse(names)
            .map_err(|error| Error::new(ErrorKind::Corrupt, "read a document").because(error))?,
    };
    *known = Some((names, parsed));
    Ok(Part::new(parsed, value))
}

fn push(out: &mut BatchBuilder, draft: &Draft<'_>, details: Option<&Details>) {
    out.push(draft);
    if let Some(details) = details {
        out.attach(details);
    }
}
