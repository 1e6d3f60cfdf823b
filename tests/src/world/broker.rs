//! A Kafka broker that nodes reach through the switch.

use super::SINK;
use crate::kafka::{Kafka, KafkaOptions};

/// The port that nodes connect to.
const PORT: u16 = 9092;

/// A broker without topics. Dropping it stops it.
#[derive(Debug)]
pub struct Broker {
    /// The broker itself, bypassing the switch.
    pub server: Kafka,
}

impl Broker {
    pub(super) async fn start() -> Self {
        let listeners = vec![("OTHER", address(), address())];
        Self { server: Kafka::start(KafkaOptions { listeners, ..KafkaOptions::default() }).await }
    }

    /// The keys of a `[[sink]]` table of kind `kafka` that writes all changes, in order, to a topic
    /// with the export's name.
    #[must_use]
    pub fn table() -> String {
        format!("brokers = '{}'\ntopic = '{{export}}'\npartitions = 1\ndelay-ms = 500\n", address())
    }
}

fn address() -> String {
    format!("{}:{PORT}", SINK.address())
}
