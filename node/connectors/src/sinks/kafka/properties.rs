//! Properties in Kafka's own names, as an export file gives them.

use std::collections::BTreeMap;

use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use serde::Deserialize;

use crate::kit::is_reference;

/// Properties of librdkafka that may not be set, with their aliases, and why.
const RESERVED: [(&[&str], &str); 6] = [
    (&["bootstrap.servers", "metadata.broker.list"], "use `brokers`"),
    (&["transactional.id"], "use `transactional-id-prefix`"),
    (&["transaction.timeout.ms"], "use `commit-timeout-ms`"),
    (&["allow.auto.create.topics"], "use `create-topics`"),
    (&["delivery.report.only.error", "test.mock.num.brokers"], "deliveries would not be confirmed"),
    (
        &[
            "plugin.library.paths",
            "ssl.engine.location",
            "ssl.providers",
            "sasl.kerberos.kinit.cmd",
        ],
        "an export file must not run code on a node",
    ),
];
/// Those that may have only some values, or changes could be lost or a key's order broken.
const RESTRICTED: [(&[&str], &[&str]); 3] = [
    (&["acks", "request.required.acks"], &["all", "-1"]),
    (&["enable.idempotence"], &["true"]),
    (
        &["partitioner"],
        &["murmur2_random", "murmur2", "consistent_random", "consistent", "fnv1a_random", "fnv1a"],
    ),
];
/// Parts of the names of those that hold a secret.
const SECRETS: [&str; 5] = ["password", "passphrase", "secret", "key.pem", "oauthbearer.config"];

/// `linger.ms = 5`, which TOML takes for a table, is the same as `"linger.ms" = "5"`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "toml::Table")]
pub(super) struct Properties(pub(super) BTreeMap<String, String>);

impl From<toml::Table> for Properties {
    fn from(table: toml::Table) -> Self {
        let mut flat = BTreeMap::new();
        for (name, value) in table {
            if let toml::Value::Table(inner) = value {
                let inner = Self::from(inner).0.into_iter();
                flat.extend(inner.map(|(rest, value)| (format!("{name}.{rest}"), value)));
            } else {
                flat.insert(name, value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            }
        }
        Self(flat)
    }
}

/// Checks properties of the client; values with a reference only when they are used.
pub(super) fn check(properties: &Properties) -> Result<(), String> {
    for (name, value) in &properties.0 {
        // The library takes those of topics with this prefix, too.
        let bare = name.strip_prefix("topic.").unwrap_or(name);
        if let Some((_, why)) = RESERVED.iter().find(|(names, _)| names.contains(&bare)) {
            return Err(format!("the property {name} cannot be set: {why}"));
        }
        if let Some((_, values)) = RESTRICTED.iter().find(|(names, _)| names.contains(&bare))
            && !values.contains(&value.as_str())
        {
            let values = crate::kit::one_of(values);
            return Err(format!("delivery in order needs the property {name} to be {values}"));
        }
        if SECRETS.iter().any(|part| name.contains(part)) && !is_reference(value) {
            return Err(format!("write the property {name} as ${{env:NAME}} or ${{file:PATH}}"));
        }
        if !value.contains("${")
            && let Err(KafkaError::ClientConfig(_, why, ..)) =
                ClientConfig::new().set(name, value).create_native_config()
        {
            return Err(format!("{why}; properties are those of librdkafka"));
        }
    }
    Ok(())
}
