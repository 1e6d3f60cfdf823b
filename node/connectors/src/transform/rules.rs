//! All that the tables of an export say about one collection.

use std::sync::Arc;

use tidegate_proto::v1::Failure;

use super::steps::{Rename, Step};
use super::table::{Hide, Named, Table, is_within, overlap};
use super::{SourceShape, Transforms};
use crate::expression::{Fault, KEY, Row};

#[derive(Debug, Default)]
pub(super) struct Rules {
    conditions: Vec<Arc<Named>>,
    /// The first whose condition holds names an index into `targets`. The last has none.
    routes: Vec<(Option<Arc<Named>>, usize)>,
    /// The collections that its rows may go to.
    pub(super) targets: Vec<String>,
    pub(super) derive: Vec<(String, Arc<Named>)>,
    pub(super) steps: Step,
    pub(super) renames: bool,
    pub(super) hides_key: Option<Hide>,
    /// See [`Failure`].
    pub(super) hidden: Vec<String>,
    pub(super) kept: Vec<String>,
}

impl Rules {
    /// `None` if no table is for `collection`. Paths in `done` are hidden already.
    pub(super) fn of(
        transforms: &Transforms,
        shape: &SourceShape,
        collection: &str,
        done: &[String],
    ) -> Option<Self> {
        let tables: Vec<_> = transforms.tables.iter().filter(|it| it.is_for(collection)).collect();
        let mut rules = Self::default();
        for table in &tables {
            rules.add(table, done);
        }
        for table in tables.iter().filter(|_| !rules.kept.is_empty()) {
            // What is renamed is wanted.
            for path in table.keep.iter().chain(table.rename.iter().map(|(path, _)| path)) {
                rules.steps.keep(path);
            }
        }
        rules.hides_key = tables.iter().filter_map(|table| table.hides_key(shape)).min();
        rules.hidden.extend(rules.hides_key.map(|_| KEY.to_owned()));
        // Redis has a hash there, in place of `value`, if the name of one of its fields is not text.
        if shape.is_streamed && rules.hidden.iter().any(|path| is_within(path, "value")) {
            rules.steps.at("pairs").hide = Some(Hide::Mask);
        }
        rules.route(collection, None);
        (!tables.is_empty()).then_some(rules)
    }

    /// Those of a collection that no table is for.
    pub(super) fn none(collection: &str) -> Self {
        let mut rules = Self::default();
        rules.route(collection, None);
        rules
    }

    fn add(&mut self, table: &Table, done: &[String]) {
        let is_open = |path: &str| path != KEY && !done.iter().any(|it| is_within(path, it));
        self.conditions.extend(table.condition.clone());
        self.derive.extend(table.derive.iter().cloned());
        self.kept.extend(table.keep.iter().cloned());
        self.hidden
            .extend(table.drop.iter().chain(table.hidden.iter().map(|(path, _)| path)).cloned());
        self.renames |= !table.rename.is_empty();
        for (to, when) in &table.routes {
            self.route(to, when.clone());
        }
        for path in &table.drop {
            self.steps.at(path).is_dropped = true;
        }
        for (name, _) in &table.derive {
            self.steps.at(name).is_replaced = true;
        }
        for (path, to) in &table.rename {
            let name = to.rsplit('.').next().unwrap_or(to).to_owned();
            self.steps.at(path).rename = Some(Rename { name, to_top: !to.contains('.') });
        }
        for (path, how) in table.canonical.iter().filter(|(path, _)| is_open(path)) {
            self.steps.at(path).canonical = Some(*how);
        }
        for (path, how) in table.hidden.iter().filter(|(path, _)| is_open(path)) {
            let hide = &mut self.steps.at(path).hide;
            *hide = Some(hide.map_or(*how, |other| other.min(*how)));
        }
    }

    fn route(&mut self, to: &str, when: Option<Arc<Named>>) {
        if self.routes.last().is_some_and(|(when, _)| when.is_none()) {
            return;
        }
        let target = self.targets.iter().position(|it| it == to).unwrap_or(self.targets.len());
        self.targets.extend((target == self.targets.len()).then(|| to.to_owned()));
        self.routes.push((when, target));
    }

    /// Whether a key is always in the same collection, if it exists.
    pub(super) fn is_fixed(&self) -> bool {
        self.conditions.is_empty() && self.targets.len() == 1
    }

    /// The index of the target of `row`; `None` if it is left out. As with `&&`, a condition that is
    /// false decides even if another fails.
    pub(super) fn place(&self, row: Row<'_>) -> Result<Option<usize>, Fault> {
        let holds =
            |it: &Named| it.expression.holds(row).map_err(|why| format!("{}: {why}", it.setting));
        let mut failed = Ok(());
        for condition in &self.conditions {
            match holds(condition) {
                Ok(false) => return Ok(None),
                found => failed = failed.and(found.map(drop)),
            }
        }
        failed?;
        for (when, target) in &self.routes {
            if when.as_deref().map_or(Ok(true), holds)? {
                return Ok(Some(*target));
            }
        }
        Ok(None)
    }

    /// Fails if an expression reads what is not in the document that `failure` has kept.
    pub(super) fn check_kept(&self, failure: &Failure) -> Result<(), Fault> {
        let routes = self.routes.iter().filter_map(|(when, _)| when.as_ref());
        let is_gone = |path: &&String| match path.as_str() {
            KEY => failure.hidden.iter().any(|it| it == KEY),
            path => {
                failure.hidden.iter().any(|it| it != KEY && overlap(path, it))
                    || !(failure.kept.is_empty()
                        || failure.kept.iter().any(|it| is_within(path, it)))
            }
        };
        for named in
            self.conditions.iter().chain(routes).chain(self.derive.iter().map(|(_, it)| it))
        {
            if let Some(path) = named.expression.reads().iter().find(is_gone) {
                let path = Some(&path[..]).filter(|it| !it.is_empty()).unwrap_or("the whole row");
                return Err(format!(
                    "{} reads {path}, which was hidden or left out when the change was parked; purge it, \
                     and read the row again with `tidegate snapshot start`",
                    named.setting
                ));
            }
        }
        Ok(())
    }
}
