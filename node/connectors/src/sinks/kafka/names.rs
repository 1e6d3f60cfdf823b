//! Names of topics, of transactional ids and of checkpoints. They must never change: a shard would
//! lose its checkpoint, or its fence.

use serde_json::json;

use super::config::KafkaConfig;
use crate::bson::namespace;
use crate::sinks::SinkShard;

pub(super) const EXPORT: &str = "{export}";
pub(super) const DATABASE: &str = "{database}";
pub(super) const COLLECTION: &str = "{collection}";
/// Kafka's limit for the name of a topic.
const NAME_BYTES_MAX: usize = 249;
/// Hexadecimal digits of a hash in a name.
const HASH_DIGITS: usize = 16;

pub(super) fn check_template(setting: &str, template: &str, known: &[&str]) -> Result<(), String> {
    let filled = known.iter().fold(template.to_owned(), |text, it| text.replace(it, "x"));
    if is_legal(&filled) {
        return Ok(());
    }
    Err(format!(
        "`{setting}` must have 1 to {NAME_BYTES_MAX} characters: letters, digits, `.`, `_`, `-`, {}",
        known.join(", ")
    ))
}

/// In a whole deployment, `{collection}` includes the database unless that has a place of its own.
pub(super) fn topic(config: &KafkaConfig, shard: &SinkShard, collection: &str) -> String {
    let (database, within) = namespace(&shard.shard, collection);
    let collection = if config.topic.contains(DATABASE) { within } else { collection };
    let template = config.topic.replace(EXPORT, &shard.export);
    let parts = template.split(DATABASE).map(|part| part.replace(COLLECTION, collection));
    legal(Vec::from_iter(parts).join(database))
}

pub(super) fn checkpoint_topic(config: &KafkaConfig, export: &str) -> String {
    legal(config.checkpoint_topic.replace(EXPORT, export))
}

/// The key of a shard's checkpoint. With another `topic`, the sink has nothing yet.
pub(super) fn checkpoint_key(config: &KafkaConfig, shard: &SinkShard) -> String {
    json!(["checkpoint", shard.export, shard.sink, config.topic, shard.shard]).to_string()
}

/// The key of the record that says that changes were written to `topic`.
pub(super) fn topic_key(topic: &str) -> String {
    json!(["topic", topic]).to_string()
}

pub(super) fn windows_topic(config: &KafkaConfig, export: &str) -> String {
    legal(config.windows_topic.replace(EXPORT, export))
}

pub(super) fn window_key(config: &KafkaConfig, of: &SinkShard, number: u64) -> String {
    json!(["window", of.export, of.sink, config.topic, number]).to_string()
}

/// The key of a copy of the last window, in the checkpoint topic.
pub(super) fn last_window_key(config: &KafkaConfig, of: &SinkShard) -> String {
    json!(["window", of.export, of.sink, config.topic]).to_string()
}

/// The key of the record that says that windows of this sink have changes in `topic`.
pub(super) fn written_key(config: &KafkaConfig, of: &SinkShard, topic: &str) -> String {
    json!(["written", of.export, of.sink, config.topic, topic]).to_string()
}

/// The topic, if `key` is such a key.
pub(super) fn written_topic(config: &KafkaConfig, of: &SinkShard, key: &[u8]) -> Option<String> {
    let [.., topic]: [String; 5] = serde_json::from_slice(key).ok()?;
    (written_key(config, of, &topic).as_bytes() == key).then_some(topic)
}

/// The transactional id of whoever publishes windows.
pub(super) fn committer_id(config: &KafkaConfig, of: &SinkShard) -> String {
    let last = checkpoint_topic(config, &of.export) + &last_window_key(config, of);
    format!("{}{}.{}", config.transactional_id_prefix, of.export, hash(&last))
}

/// The same for all who write the same checkpoint, and only for these.
pub(super) fn transactional_id(config: &KafkaConfig, shard: &SinkShard) -> String {
    let checkpoint = checkpoint_topic(config, &shard.export) + &checkpoint_key(config, shard);
    format!("{}{}.{}", config.transactional_id_prefix, shard.export, hash(&checkpoint))
}

/// A name that has to be altered gets a hash, so that two collections never share a topic by
/// accident: compaction would take their keys for the same.
fn legal(name: String) -> String {
    if is_legal(&name) {
        return name;
    }
    let kept = name.chars().map(|it| if is_allowed(it) { it } else { '_' });
    format!("{}-{}", String::from_iter(kept.take(NAME_BYTES_MAX - HASH_DIGITS - 1)), hash(&name))
}

fn is_legal(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && !["", ".", ".."].contains(&name) && name.chars().all(is_allowed)
}

fn is_allowed(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-".contains(character)
}

fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..HASH_DIGITS].to_owned()
}
