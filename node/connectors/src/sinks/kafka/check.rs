//! The checks of `plan` and `doctor`, which need no shard.

use rdkafka::metadata::MetadataBroker;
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
    let reached = connects(config);
    let brokers =
        |(_, ids): &(_, Vec<_>)| Ok(format!("connects; brokers that are up: {}", ids.len()));
    let connected =
        check_result("kafka", reached.as_ref().map_or_else(|it| Err(it.to_string()), brokers));
    let goes_on = connected.passed && config.delivery == Guarantee::ExactlyOnce;
    let transactions = goes_on.then(|| {
        check_result("kafka transactions", transactions(config).map_err(|it| it.to_string()))
    });
    let is_affected =
        goes_on && reached.is_ok_and(|(producer, ids)| may_lose_markers(config, &producer, &ids));
    let warning = is_affected.then(|| check_result("kafka version", Ok(LOST_MARKERS.to_owned())));
    [connected].into_iter().chain(transactions).chain(warning).collect()
}

/// A producer that has reached the brokers, and the ids of those that are up.
pub(super) fn connects(config: &KafkaConfig) -> Result<(Producer, Vec<i32>)> {
    let producer = Producer::new(config, None)?;
    let ids = producer.metadata(ANY_TOPIC)?.brokers().iter().map(MetadataBroker::id).collect();
    Ok((producer, ids))
}

fn transactions(config: &KafkaConfig) -> Result<String> {
    let id = format!("{}check", config.transactional_id_prefix);
    let producer = Producer::new(config, Some(&id))?;
    producer.metadata(ANY_TOPIC)?;
    producer.fence(ANY_TOPIC)?;
    Ok("available; consumers need isolation.level=read_committed".to_owned())
}

/// False also if the user may not read the settings of brokers.
fn may_lose_markers(config: &KafkaConfig, producer: &Producer, brokers: &[i32]) -> bool {
    let topics = Topics::new(config, producer);
    brokers.first().is_some_and(|id| topics.broker_has(*id, SINCE_4_3).unwrap_or(false))
}
