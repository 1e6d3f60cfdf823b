//! The checks of `plan` and `doctor`, which need no shard.

use tidegate_proto::v1::Check;

use super::config::{Guarantee, KafkaConfig};
use super::producer::Producer;
use super::topics::Topics;
use crate::error::Result;
use crate::sinks::config::check_result;

/// Asked for so that the answer does not list all topics. It need not exist.
const ANY_TOPIC: &str = "tidegate";
/// Brokers do not tell their version, but have this setting from 4.3 on.
const SINCE_4_3: &str = "cordoned.log.dirs";
const LOST_MARKERS: &str = "warning: these brokers are 4.3 or later. Without the fix of KAFKA-20734, \
    which 4.3.0 to 4.3.2 and 4.4.0 lack, they may lose or repeat a transaction that ends while one of \
    its partitions has no leader; use 4.2, or a release with the fix";

pub(super) fn check(config: &KafkaConfig) -> Vec<Check> {
    let result = |name, outcome: Result<String>| {
        check_result(name, outcome.map_err(|error| error.to_string()))
    };
    let connected = result("kafka", connects(config));
    let goes_on = connected.passed && config.delivery == Guarantee::ExactlyOnce;
    let transactions = goes_on.then(|| result("kafka transactions", transactions(config)));
    let is_affected = goes_on && may_lose_markers(config).unwrap_or(false);
    let warning = is_affected.then(|| result("kafka version", Ok(LOST_MARKERS.to_owned())));
    [connected].into_iter().chain(transactions).chain(warning).collect()
}

pub(super) fn connects(config: &KafkaConfig) -> Result<String> {
    let brokers = Producer::new(config, None)?.metadata(ANY_TOPIC)?.brokers().len();
    Ok(format!("connects; brokers that are up: {brokers}"))
}

fn transactions(config: &KafkaConfig) -> Result<String> {
    let id = format!("{}check", config.transactional_id_prefix);
    let producer = Producer::new(config, Some(&id))?;
    producer.metadata(ANY_TOPIC)?;
    producer.fence()?;
    Ok("available; consumers need isolation.level=read_committed".to_owned())
}

/// False also if the user may not read the settings of brokers.
fn may_lose_markers(config: &KafkaConfig) -> Result<bool> {
    let producer = Producer::new(config, None)?;
    let metadata = producer.metadata(ANY_TOPIC)?;
    let Some(broker) = metadata.brokers().first() else { return Ok(false) };
    Topics::new(config, &producer).broker_has(broker.id(), SINCE_4_3)
}
