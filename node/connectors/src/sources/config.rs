//! The kinds of source, and the `[source]` table of an export file.

use std::fmt::Debug;
use std::sync::Arc;

use tonic::async_trait;

use crate::error::{Error, ErrorKind, Result};
use crate::kit;
use crate::sources::Source;

inventory::collect!(SourceKind);

/// A kind of source. Each connector registers its own with `inventory::submit!`.
#[derive(Debug)]
pub(super) struct SourceKind {
    /// `kind` in an export file.
    pub(super) name: &'static str,
    /// Parses its settings, usually with [`kit::parse`]; the text is the table's name in errors.
    pub(super) read: fn(&str, toml::Table) -> Result<SourceConfig>,
}

/// The settings of a source.
#[async_trait]
pub trait SourceSettings: Debug + Send + Sync {
    /// Opens the source. References to secrets are resolved here and nowhere else.
    async fn open(&self) -> Result<Arc<dyn Source>>;
}

/// A parsed `[source]` table.
#[derive(Clone, Debug)]
pub enum SourceConfig {
    /// The document store that comes with Tidegate.
    #[cfg(feature = "embedded")]
    Embedded(super::embedded::EmbeddedConfig),
    /// Changes generated from a seed.
    #[cfg(feature = "datagen")]
    Datagen(super::datagen::DatagenConfig),
    /// A DynamoDB table and its stream.
    #[cfg(feature = "dynamodb")]
    Dynamodb(super::dynamodb::DynamodbConfig),
    /// A Redis or Valkey primary.
    #[cfg(feature = "redis")]
    Redis(super::redis::RedisConfig),
    /// Any other kind. Those above have variants of their own because programs may refer to them.
    Other(Arc<dyn SourceSettings>),
}

impl SourceConfig {
    /// Parses the `[source]` table of an export file, according to its `kind`.
    pub fn parse(spec: &impl AsRef<toml::Table>) -> Result<Self> {
        let section = "[source]";
        let mut table = spec.as_ref().clone();
        let name = table.remove("kind");
        let name = name.as_ref().and_then(toml::Value::as_str).unwrap_or_default();
        let Some(kind) = inventory::iter::<SourceKind>.into_iter().find(|kind| kind.name == name)
        else {
            let mut names: Vec<_> =
                inventory::iter::<SourceKind>.into_iter().map(|kind| kind.name).collect();
            names.sort_unstable();
            let names = kit::one_of(&names);
            let what = format!("{section}: there is no source of kind \"{name}\"; use {names}");
            return Err(Error::new(ErrorKind::Config, what));
        };
        (kind.read)(section, table)
    }

    fn settings(&self) -> &dyn SourceSettings {
        match self {
            #[cfg(feature = "embedded")]
            Self::Embedded(settings) => settings,
            #[cfg(feature = "datagen")]
            Self::Datagen(settings) => settings,
            #[cfg(feature = "dynamodb")]
            Self::Dynamodb(settings) => settings,
            #[cfg(feature = "redis")]
            Self::Redis(settings) => settings,
            Self::Other(settings) => &**settings,
        }
    }
}

/// Opens a source. References to secrets are resolved here and nowhere else.
pub async fn open(config: &SourceConfig) -> Result<Arc<dyn Source>> {
    config.settings().open().await
}
