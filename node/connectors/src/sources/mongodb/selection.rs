//! Which collections an export reads, and what it calls them.

use std::borrow::Cow;

use mongodb::bson::{RawArrayBuf, RawDocumentBuf, rawdoc};

use super::config::{INTERNAL, MongodbConfig};
use crate::bson::{DEPLOYMENT, namespace};
use crate::kit::matches;

/// MongoDB's own collections, and those that it fills and then renames.
const HIDDEN: [&str; 5] =
    ["system.*", "tmp.agg_out.*", "tmp.mr.*", "tmp*.renameCollection", "tmp*.convertToCapped.*"];

/// In patterns, `*` stands for any text.
#[derive(Debug)]
pub(super) struct Selection {
    /// `None` for the whole deployment.
    pub(super) database: Option<String>,
    pub(super) include: Vec<String>,
    exclude: Vec<String>,
}

impl Selection {
    pub(super) fn new(config: &MongodbConfig) -> Self {
        let (mut include, mut exclude) = (config.collections.clone(), config.exclude.clone());
        include.sort();
        exclude.sort();
        Self { database: config.database.clone(), include, exclude }
    }

    pub(super) fn shard(&self) -> &str {
        self.database.as_deref().unwrap_or(DEPLOYMENT)
    }

    /// What the export calls this collection; `None` if it does not read it.
    pub(super) fn name<'a>(&self, database: &str, collection: &'a str) -> Option<Cow<'a, str>> {
        let name: Cow<'_, str> = match &self.database {
            Some(only) if only == database => collection.into(),
            None if !INTERNAL.contains(&database) => format!("{database}.{collection}").into(),
            _ => return None,
        };
        let any = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, &name));
        let is_hidden = HIDDEN.iter().any(|pattern| matches(pattern, collection));
        (any(&self.include) && !any(&self.exclude) && !is_hidden).then_some(name)
    }

    /// The reverse of [`Selection::name`].
    pub(super) fn namespace<'a>(&'a self, name: &'a str) -> (&'a str, &'a str) {
        namespace(self.shard(), name)
    }

    /// Differs if the patterns do. Positions contain it: it must not change.
    pub(super) fn fingerprint(&self) -> u32 {
        crc32c::crc32c(serde_json::json!([self.include, self.exclude]).to_string().as_bytes())
    }

    /// A stage that keeps the documents of other collections on the server; `None` if there are none.
    pub(super) fn stage(&self) -> Option<RawDocumentBuf> {
        if self.include == ["*"] && self.exclude.is_empty() {
            return None;
        }
        let others = rawdoc! { "operationType": { "$in": ["rename", "invalidate"] } };
        if !self.include.iter().any(|pattern| pattern.contains('*')) {
            // Lets through some that are not selected, but takes a third of the time of pairs.
            let names = || self.include.iter().map(|name| self.namespace(name));
            let selected = rawdoc! {
                "ns.db": { "$in": RawArrayBuf::from_iter(names().map(|it| it.0)) },
                "ns.coll": { "$in": RawArrayBuf::from_iter(names().map(|it| it.1)) },
            };
            return Some(rawdoc! { "$match": { "$or": [selected, others] } });
        }
        let regex = format!("(?s)^(?!{}){}", regex(&self.exclude), regex(&self.include));
        let selected = match self.database {
            Some(_) => rawdoc! { "ns.coll": { "$regex": regex } },
            None => rawdoc! { "$expr": { "$regexMatch": {
                "input": { "$concat": ["$ns.db", ".", "$ns.coll"] },
                "regex": regex,
            } } },
        };
        // Keeps the server from also rewriting the regex for the oplog, which halves its rate.
        let never = rawdoc! { "clusterTime": null };
        Some(rawdoc! { "$match": { "$or": [selected, others, never] } })
    }
}

/// In the syntax of PCRE: any of `patterns`, up to the end of the text.
fn regex(patterns: &[String]) -> String {
    let piece = |character: char| match character {
        '*' => ".*".to_owned(),
        _ if character.is_ascii_punctuation() => format!("\\{character}"),
        _ => character.to_string(),
    };
    let each = patterns.iter().map(|pattern| String::from_iter(pattern.chars().map(piece)));
    format!("(?:{})\\z", Vec::from_iter(each).join("|"))
}
