//! The checks of `plan` and `doctor`, which need no shard.

use tidegate_proto::v1::Check;

use super::config::{Guarantee, KafkaConfig};
use super::producer::Producer;
use crate::error::Result;
use crate::sinks::config::check_result;

/// Asked for so that the answer does not list all topics. It need not exist.
const ANY_TOPIC: &str = "tidegate";

pub(super) fn check(config: &KafkaConfig) -> Vec<Check> {
    let result = |name, outcome: Result<String>| {
        check_result(name, outcome.map_err(|error| error.to_string()))
    };
    let connected = result("kafka", connects(config));
    let goes_on = connected.passed && config.delivery == Guarantee::ExactlyOnce;
    let transactions = goes_on.then(|| result("kafka transactions", transactions(config)));
    [connected].into_iter().chain(transactions).collect()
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
