//! The `[source]` table of kind `mongodb`.

use serde::Deserialize;

use super::url;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::tls::TlsSettings;
use crate::kit::{Secret, check_bounds};

pub(super) const SECTION: &str = "[source]";
/// MongoDB's own databases, which have no change streams.
pub(super) const INTERNAL: [&str; 3] = ["admin", "config", "local"];

/// `deploy/sources.md` describes each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct MongodbConfig {
    pub(super) url: Secret,
    /// In place of those in `url`.
    pub(super) user: Option<String>,
    pub(super) password: Option<Secret>,
    /// `None` for the whole deployment.
    pub(super) database: Option<String>,
    /// Patterns, as the next.
    #[serde(default = "collections")]
    pub(super) collections: Vec<String>,
    #[serde(default)]
    pub(super) exclude: Vec<String>,
    #[serde(default = "chunk_bytes")]
    pub(super) chunk_bytes: u64,
    /// For each request.
    #[serde(default = "timeout_ms")]
    pub(super) timeout_ms: u64,
    ca_file: Option<String>,
    certificate_file: Option<String>,
    key_file: Option<String>,
}

impl MongodbConfig {
    /// Contacts nothing, and resolves no reference.
    pub(super) fn validate(&self) -> Result<()> {
        self.tls_files().check(SECTION, None)?;
        self.check().map_err(refuse)
    }

    fn check(&self) -> Result<(), String> {
        url::check_written(&self.url.0)?;
        if self.user.is_some() != self.password.is_some() {
            return Err("set both `user` and `password`, or neither".into());
        }
        if self.collections.is_empty() {
            return Err("`collections` is empty; leave it out to export all".into());
        }
        let mut patterns = self.collections.iter().chain(&self.exclude);
        match (self.database.as_deref(), patterns.find(|it| !it.contains(['.', '*']))) {
            (Some(name), _) if name.is_empty() || name.contains(['.', ' ', '/', '$', '\0']) => {
                Err(format!("{name:?} is no name of a database; leave `database` out for all"))
            }
            (Some(name), _) if INTERNAL.contains(&name) => {
                Err(format!("the database {name} is MongoDB's own, and has no change stream"))
            }
            (None, Some(name)) => {
                Err(format!("set `database`, or write the collection as \"DATABASE.{name}\""))
            }
            _ => check_bounds(&[
                ("chunk-bytes", self.chunk_bytes, 1 << 10, 1 << 40),
                ("timeout-ms", self.timeout_ms, 2_000, 86_400_000),
            ]),
        }
    }

    pub(super) fn tls_files(&self) -> TlsSettings<'_> {
        TlsSettings {
            ca_file: self.ca_file.as_deref(),
            certificate_file: self.certificate_file.as_deref(),
            key_file: self.key_file.as_deref(),
            server_name: None,
        }
    }
}

pub(super) fn refuse(why: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Config, format!("{SECTION}: {why}"))
}

fn collections() -> Vec<String> {
    vec!["*".to_owned()]
}

fn chunk_bytes() -> u64 {
    64 << 20
}

fn timeout_ms() -> u64 {
    300_000
}
