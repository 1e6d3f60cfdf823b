//! The `[[sink]]` table of kind `kafka`.

use std::time::Duration;

use serde::Deserialize;

use super::names;
use super::properties::{self, Properties};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::tls::TlsSettings;
use crate::kit::{Secret, check_bounds, is_reference};
use crate::sinks::ExtendedJson;

/// `deploy/sinks.md` describes each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct KafkaConfig {
    /// `HOST:PORT`, or several with commas between them.
    pub(super) brokers: String,
    /// May contain `{export}`, `{database}` and `{collection}`.
    pub(super) topic: String,
    /// May contain `{export}`.
    pub(super) checkpoint_topic: String,
    /// The same.
    pub(super) windows_topic: String,
    pub(super) transactional_id_prefix: String,
    pub(super) value: ValueFormat,
    /// With [`ValueFormat::Debezium`]; the next, with the others.
    pub(super) schema: Option<bool>,
    pub(super) extended_json: Option<ExtendedJson>,
    /// The URL of a schema registry, for the formats that have one.
    pub(super) registry: Option<String>,
    pub(super) registry_user: Option<String>,
    pub(super) registry_password: Option<Secret>,
    pub(super) registry_ca_file: Option<String>,
    pub(super) delivery: Guarantee,
    pub(super) tombstones: bool,
    pub(super) on_too_large: OnTooLarge,
    pub(super) create_topics: bool,
    /// Of new topics, as the next two; the brokers' default if `None`.
    pub(super) partitions: Option<u16>,
    pub(super) replicas: Option<u16>,
    pub(super) topic_properties: Properties,
    /// Of librdkafka. Values may contain references.
    pub(super) properties: Properties,
    pub(super) user: Option<String>,
    pub(super) password: Option<Secret>,
    pub(super) mechanism: Mechanism,
    tls: Option<bool>,
    ca_file: Option<String>,
    certificate_file: Option<String>,
    key_file: Option<String>,
    pub(super) batch_bytes: u64,
    pub(super) batch_changes: u64,
    pub(super) delay_ms: u64,
    connect_timeout_ms: u64,
    commit_timeout_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ValueFormat {
    Json,
    CloudEvents,
    Debezium,
    Avro,
    #[serde(rename = "json-schema")]
    JsonSchema,
    Protobuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Guarantee {
    ExactlyOnce,
    AtLeastOnce,
}

/// What to do with a change that exceeds its topic's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum OnTooLarge {
    Stop,
    /// Write the change without its documents.
    Note,
}

/// Of SASL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(super) enum Mechanism {
    #[serde(rename = "plain", alias = "PLAIN")]
    Plain,
    #[serde(rename = "scram-sha-256", alias = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "scram-sha-512", alias = "SCRAM-SHA-512")]
    ScramSha512,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            brokers: String::new(),
            topic: "{export}.{collection}".to_owned(),
            checkpoint_topic: "tidegate-checkpoints.{export}".to_owned(),
            windows_topic: "tidegate-windows.{export}".to_owned(),
            transactional_id_prefix: "tidegate.".to_owned(),
            value: ValueFormat::Json,
            schema: None,
            extended_json: None,
            registry: None,
            registry_user: None,
            registry_password: None,
            registry_ca_file: None,
            delivery: Guarantee::ExactlyOnce,
            tombstones: true,
            on_too_large: OnTooLarge::Stop,
            create_topics: true,
            partitions: None,
            replicas: None,
            topic_properties: Properties::default(),
            properties: Properties::default(),
            user: None,
            password: None,
            mechanism: Mechanism::Plain,
            tls: None,
            ca_file: None,
            certificate_file: None,
            key_file: None,
            // With half of this, the round trips of transactions cost a tenth of the rate.
            batch_bytes: 16 << 20,
            batch_changes: 100_000,
            delay_ms: 100,
            connect_timeout_ms: 10_000,
            commit_timeout_ms: 60_000,
        }
    }
}

impl KafkaConfig {
    /// Contacts nothing, and resolves no reference.
    pub(super) fn validate(&self, section: &str) -> Result<()> {
        self.tls_files().check(section, (!self.is_encrypted()).then_some("tls = true"))?;
        self.check().map_err(|why| Error::new(ErrorKind::Config, format!("{section}: {why}")))
    }

    fn check(&self) -> Result<(), String> {
        if self.brokers.trim().is_empty() {
            return Err("`brokers` is missing; name one or more: \"HOST:9092,HOST:9092\"".into());
        }
        if self.user.is_some() != self.password.is_some() {
            return Err("set both `user` and `password`, or neither".into());
        }
        if self.password.as_ref().is_some_and(|password| !is_reference(&password.0)) {
            return Err("write the password as ${env:NAME} or ${file:PATH}".into());
        }
        names::check_template(
            "topic",
            &self.topic,
            &[names::EXPORT, names::DATABASE, names::COLLECTION],
        )?;
        names::check_template("checkpoint-topic", &self.checkpoint_topic, &[names::EXPORT])?;
        names::check_template("windows-topic", &self.windows_topic, &[names::EXPORT])?;
        let bounds = [
            ("batch-bytes", self.batch_bytes, 64 << 10, 256 << 20),
            ("batch-changes", self.batch_changes, 1, 1_000_000),
            ("delay-ms", self.delay_ms, 0, 3_600_000),
            ("connect-timeout-ms", self.connect_timeout_ms, 100, 600_000),
            ("commit-timeout-ms", self.commit_timeout_ms, 2_000, 900_000),
            ("partitions", self.partitions.map_or(1, u64::from), 1, 10_000),
            ("replicas", self.replicas.map_or(1, u64::from), 1, 100),
        ];
        check_bounds(&bounds)?;
        self.check_format()?;
        self.check_registry()?;
        properties::check(&self.properties)
    }

    fn check_format(&self) -> Result<(), &'static str> {
        match self.value == ValueFormat::Debezium {
            true if !self.topic.contains(names::COLLECTION) => {
                Err("Debezium's keys do not name their collection; put {collection} into `topic`")
            }
            true if self.extended_json.is_some() => {
                Err("value = \"debezium\" has its own JSON; remove `extended-json`")
            }
            false if self.schema.is_some() => Err("`schema` needs value = \"debezium\""),
            _ => Ok(()),
        }
    }

    fn check_registry(&self) -> Result<(), &'static str> {
        use ValueFormat::{Avro, JsonSchema, Protobuf};
        let (is_typed, password) =
            (matches!(self.value, Avro | JsonSchema | Protobuf), &self.registry_password);
        let is_used =
            self.registry.is_some() || password.is_some() || self.registry_ca_file.is_some();
        let broken = [
            (
                is_used && !is_typed,
                "a registry needs value = \"avro\", \"json-schema\" or \"protobuf\"",
            ),
            (
                is_typed && self.registry.is_none(),
                "this `value` needs registry = \"https://HOST:PORT\"",
            ),
            (
                is_typed && !self.topic.contains(names::COLLECTION),
                "a topic has one schema; put {collection} into `topic`",
            ),
            (
                is_typed && self.extended_json.is_some(),
                "this `value` has types of its own; remove `extended-json`",
            ),
            (
                self.registry.as_ref().is_some_and(|url| url.contains('@')),
                "put the login into `registry-user` and `registry-password`",
            ),
            (
                self.registry_user.is_some() != password.is_some(),
                "set both `registry-user` and `registry-password`, or neither",
            ),
            (
                password.as_ref().is_some_and(|it| !is_reference(&it.0)),
                "write registry-password as ${env:NAME} or ${file:PATH}",
            ),
        ];
        broken.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, why)| Err(why))
    }

    /// Unless `tls` says otherwise, a password or a certificate implies encryption.
    pub(super) fn is_encrypted(&self) -> bool {
        let implying = [&self.user, &self.ca_file, &self.certificate_file];
        self.tls.unwrap_or_else(|| implying.iter().any(|setting| setting.is_some()))
    }

    pub(super) fn tls_files(&self) -> TlsSettings<'_> {
        TlsSettings {
            ca_file: self.ca_file.as_deref(),
            certificate_file: self.certificate_file.as_deref(),
            key_file: self.key_file.as_deref(),
            server_name: None,
        }
    }

    /// For a connection, and for each request that is not part of a commit.
    pub(super) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    /// After this, the brokers abort a transaction.
    pub(super) fn commit_timeout(&self) -> Duration {
        Duration::from_millis(self.commit_timeout_ms)
    }
}
