//! One `[[transform]]` table. `deploy/transforms.md` describes each setting.

use std::sync::Arc;

use serde::Deserialize;

use super::canonical::Canonical;
use super::{SourceShape, refuse};
use crate::error::Result;
use crate::expression::{Expression, KEY};
use crate::kit::{self, Secret};

/// The most paths, derived fields and routes of a table, together.
const STEPS_MAX: usize = 1024;
const ROUTES_MAX: usize = 32;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    collection: Option<String>,
    #[serde(rename = "where")]
    condition: Option<String>,
    keep: Option<Vec<String>>,
    drop: Vec<String>,
    rename: toml::Table,
    mask: Vec<String>,
    hash: Vec<String>,
    #[serde(alias = "tokenize")]
    tokenise: Vec<String>,
    derive: toml::Table,
    times: Option<Times>,
    ids: Vec<String>,
    route: Option<Routes>,
    secret: Option<Secret>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "a list of paths, or a table such as { created = \"ms\" }")]
enum Times {
    Paths(Vec<String>),
    Units(toml::Table),
}

#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "a collection, or a list such as [{ to = \"large\", when = 'total > 100' }]"
)]
enum Routes {
    Always(String),
    First(Vec<Route>),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Route {
    to: String,
    when: Option<String>,
}

/// How a value is hidden. If several name one path, the first of these counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hide {
    Mask,
    Hash,
    Tokenise,
}

/// An expression, with the setting that has it.
#[derive(Debug)]
pub(super) struct Named {
    pub(super) setting: String,
    pub(super) expression: Expression,
}

#[derive(Debug)]
pub(super) struct Table {
    /// `*` stands for any text.
    pub(super) collection: String,
    pub(super) condition: Option<Arc<Named>>,
    pub(super) keep: Vec<String>,
    pub(super) drop: Vec<String>,
    pub(super) rename: Vec<(String, String)>,
    pub(super) hidden: Vec<(String, Hide)>,
    pub(super) derive: Vec<(String, Arc<Named>)>,
    pub(super) canonical: Vec<(String, Canonical)>,
    pub(super) routes: Vec<(String, Option<Arc<Named>>)>,
    pub(super) secret: Option<Secret>,
}

impl Table {
    pub(super) fn parse(number: usize, table: &toml::Table) -> Result<Self> {
        let section = format!("[[transform]] {number}");
        let written: Written = kit::parse(&section, table.clone())?;
        let named = |setting: &str, text: &str| {
            let setting = format!("{section}, {setting}");
            Expression::parse(&setting, text)
                .map(|expression| Arc::new(Named { setting, expression }))
        };
        let derive = texts(&section, "derive", &written.derive)?.into_iter();
        let derive =
            derive.map(|(name, text)| named(&format!("derive {name}"), &text).map(|it| (name, it)));
        let routes = match written.route {
            None => Vec::new(),
            Some(Routes::Always(to)) => vec![Route { to, when: None }],
            Some(Routes::First(routes)) => routes,
        };
        let routes = routes.into_iter().map(|Route { to, when }| {
            when.map(|text| named(&format!("route to {to}"), &text))
                .transpose()
                .map(|when| (to, when))
        });
        if written.keep.as_ref().is_some_and(Vec::is_empty) {
            return Err(refuse(format!("{section}: `keep` names no field; remove it to keep all")));
        }
        let hidden = [
            (written.mask, Hide::Mask),
            (written.hash, Hide::Hash),
            (written.tokenise, Hide::Tokenise),
        ];
        let table = Self {
            collection: written.collection.unwrap_or_else(|| "*".to_owned()),
            condition: written.condition.map(|text| named("where", &text)).transpose()?,
            keep: written.keep.unwrap_or_default(),
            drop: written.drop,
            rename: texts(&section, "rename", &written.rename)?,
            hidden: hidden
                .into_iter()
                .flat_map(|(paths, how)| paths.into_iter().map(move |it| (it, how)))
                .collect(),
            derive: derive.collect::<Result<_>>()?,
            canonical: canonical(&section, written.times, written.ids)?,
            routes: routes.collect::<Result<_>>()?,
            secret: written.secret,
        };
        table.check().map_err(|why| refuse(format!("{section}: {why}"))).map(|()| table)
    }

    /// All that its settings name in the source's rows, outside of expressions.
    pub(super) fn paths(&self) -> impl Iterator<Item = &String> {
        let hidden = self.hidden.iter().map(|(path, _)| path).filter(|path| *path != KEY);
        let changed = self
            .rename
            .iter()
            .map(|(path, _)| path)
            .chain(self.canonical.iter().map(|(path, _)| path));
        self.keep.iter().chain(&self.drop).chain(hidden).chain(changed)
    }

    fn check(&self) -> Result<(), String> {
        if self.paths().count() + self.derive.len() > STEPS_MAX || self.routes.len() > ROUTES_MAX {
            return Err(format!("a table has at most {STEPS_MAX} fields and {ROUTES_MAX} routes"));
        }
        let is_odd = |path: &&String| {
            path.split('.').any(|it| it.is_empty() || it == KEY || it.contains(['[', '*']))
        };
        if let Some(path) = self.paths().chain(self.rename.iter().map(|(_, to)| to)).find(is_odd) {
            return Err(format!(
                "{path:?} is not a path of a field; write names with dots, such as items.price for all members of an array"
            ));
        }
        let parent = |path: &str| path.rsplit_once('.').map(|(parent, _)| parent.to_owned());
        if let Some((from, to)) =
            self.rename.iter().find(|(from, to)| parent(to).is_some() && parent(to) != parent(from))
        {
            return Err(format!(
                "{from} cannot become {to}: a field stays in its object, or moves to the top"
            ));
        }
        if let Some((name, _)) =
            self.derive.iter().find(|(name, _)| name.is_empty() || name.contains('.'))
        {
            return Err(format!(
                "{name:?} cannot be derived: it must be a name at the top, without dots"
            ));
        }
        if self.collection.is_empty()
            || self.routes.iter().any(|(to, _)| to.is_empty() || to.len() > 255)
        {
            return Err("the name of a collection has 1 to 255 bytes".to_owned());
        }
        match self.routes.iter().position(|(_, when)| when.is_none()) {
            Some(at) if at + 1 < self.routes.len() => {
                Err("only the last route can be without `when`".to_owned())
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn needs_secret(&self) -> bool {
        self.hidden.iter().any(|(_, how)| *how != Hide::Mask)
    }

    /// Keys must stay distinct, so a masked one is hashed.
    pub(super) fn hides_key(&self, shape: &SourceShape) -> Option<Hide> {
        let is_key =
            |path: &str| path == KEY || shape.key_fields.iter().any(|field| overlap(path, field));
        self.hidden
            .iter()
            .filter(|(path, _)| is_key(path))
            .map(|(_, how)| Hide::Hash.max(*how))
            .min()
    }

    pub(super) fn is_for(&self, collection: &str) -> bool {
        kit::matches(&self.collection, collection)
    }
}

/// Whether `path` is `outer`, or lies within it. Every path lies within the empty one.
pub(super) fn is_within(path: &str, outer: &str) -> bool {
    outer.is_empty()
        || path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

pub(super) fn overlap(one: &str, two: &str) -> bool {
    is_within(one, two) || is_within(two, one)
}

/// The texts of a table by their paths. TOML makes tables of keys with dots that are not in quotes.
fn texts(section: &str, setting: &str, table: &toml::Table) -> Result<Vec<(String, String)>> {
    let mut all = Vec::new();
    for (name, value) in table {
        if let Some(text) = value.as_str() {
            all.push((name.clone(), text.to_owned()));
            continue;
        }
        let inner = value.as_table().ok_or_else(|| {
            refuse(format!("{section}: {setting} needs a text in quotes for {name}"))
        })?;
        all.extend(
            texts(section, setting, inner)?
                .into_iter()
                .map(|(path, text)| (format!("{name}.{path}"), text)),
        );
    }
    Ok(all)
}

fn canonical(
    section: &str,
    times: Option<Times>,
    ids: Vec<String>,
) -> Result<Vec<(String, Canonical)>> {
    let mut all: Vec<_> = ids.into_iter().map(|path| (path, Canonical::Id)).collect();
    match times {
        None => {}
        Some(Times::Paths(paths)) => {
            all.extend(paths.into_iter().map(|path| (path, Canonical::Time)));
        }
        Some(Times::Units(units)) => {
            for (path, unit) in texts(section, "times", &units)? {
                let unknown = || {
                    refuse(format!(
                        "{section}: the time {path} is \"s\", \"ms\", \"us\", \"utc\" or \"text\""
                    ))
                };
                all.push((path.clone(), Canonical::of_unit(&unit).ok_or_else(unknown)?));
            }
        }
    }
    Ok(all)
}
