//! Writes records, in transactions or without, and waits until the brokers have them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _, PurgeConfig};
use tokio::time::Instant;

use super::SYSTEM;
use super::client::{Client, Events, lock};
use super::config::KafkaConfig;
use super::errors::{explain, not_connected};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::unfinished;

/// The library's own waits for events always take their full time, 100 ms in a flush.
const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// The first wait for a connection; each is twice as long as the one before.
const FIRST_WAIT: Duration = Duration::from_millis(250);
/// Without an abort, consumers wait until the next owner opens the sink.
const ABORT_WAIT: Duration = Duration::from_secs(2);
/// See [`Producer::nudge`].
const NUDGE_INTERVAL: Duration = Duration::from_millis(20);
const NUDGES_MAX: u32 = 25;

/// Must not write again after an error.
pub(super) struct Producer {
    client: Client<BaseProducer<Events>>,
    is_transactional: bool,
    connect_timeout: Duration,
    commit_timeout: Duration,
    /// The number of records that the library has taken.
    sent: AtomicU64,
    abandoned: AtomicBool,
}

impl Producer {
    /// Does not wait for a connection, and fences nobody yet.
    pub(super) fn new(config: &KafkaConfig, transactional_id: Option<&str>) -> Result<Self> {
        let (connect_timeout, commit_timeout) = (config.connect_timeout(), config.commit_timeout());
        let timeout = commit_timeout.as_millis().to_string();
        let mut fixed = vec![("enable.idempotence", "true"), ("log.connection.close", "true")];
        if let Some(id) = transactional_id {
            fixed.extend([("transactional.id", id), ("transaction.timeout.ms", &timeout)]);
        }
        Ok(Self {
            client: Client::new(config, &fixed)?,
            is_transactional: transactional_id.is_some(),
            connect_timeout,
            commit_timeout,
            sent: AtomicU64::new(0),
            abandoned: AtomicBool::new(false),
        })
    }

    /// What the brokers know of `topic`. Fails at once if they refuse the connection.
    pub(super) fn metadata(&self, topic: &str) -> Result<Metadata> {
        let (end, mut wait) = (Instant::now() + self.connect_timeout, FIRST_WAIT);
        loop {
            let next = end.min(Instant::now() + wait);
            if let Ok(found) = self.client.client().fetch_metadata(Some(topic), left(next)) {
                return Ok(found);
            }
            self.client.poll(left(next).max(Duration::from_millis(5)));
            let is_late = left(end).is_zero();
            let is_final = |trouble: &mut Error| is_late || trouble.kind() == ErrorKind::Config;
            let trouble = lock(&self.events().trouble).take_if(is_final);
            if is_late || trouble.is_some() {
                return Err(trouble.unwrap_or_else(|| not_connected(None, "no answer")));
            }
            wait *= 2;
        }
    }

    /// Ends the open transaction of earlier producers with this id, and has all their later requests
    /// refused. `topic` is any that the user may ask about.
    pub(super) fn fence(&self, topic: &str) -> Result<()> {
        if !self.is_transactional {
            return Ok(());
        }
        let (waiting, ended) = mpsc::sync_channel(0);
        let started = std::thread::scope(|scope| {
            // Without that thread, it only takes longer.
            let nudger = std::thread::Builder::new().name("kafka-nudge".into());
            drop(nudger.spawn_scoped(scope, move || self.nudge(topic, &ended)));
            let _waiting = waiting;
            self.client.init_transactions(self.connect_timeout)
        });
        started.map_err(|error| {
            let error = explain("start transactions", &error);
            if error.kind() == ErrorKind::Config {
                return error;
            }
            let why = format!(
                "{error}; enough brokers must be up for transaction.state.log.replication.factor and \
                 for min.insync.replicas, and reachable at their advertised.listeners"
            );
            Error::new(ErrorKind::Unavailable, why)
        })?;
        self.poll();
        // Connections that have failed so far, to a broker that is down, carried no transaction.
        self.events().disconnected.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Brokers refuse a new producer while they abort the last one's transaction. The library asks again
    /// after half a second, or as soon as it gets any metadata. Ends when the sender of `ended` is dropped.
    fn nudge(&self, topic: &str, ended: &mpsc::Receiver<()>) {
        for _ in 0..NUDGES_MAX {
            if ended.recv_timeout(NUDGE_INTERVAL) != Err(mpsc::RecvTimeoutError::Timeout) {
                return;
            }
            drop(self.client.client().fetch_metadata(Some(topic), NUDGE_INTERVAL));
        }
    }

    /// Writes `records`, and when all are acknowledged, `last`; in one transaction, if there are
    /// transactions. Returns the offset of `last`. After an error, the outcome is unknown.
    pub(super) fn write<'a>(
        &self,
        records: impl IntoIterator<Item = BaseRecord<'a, [u8], [u8]>>,
        last: BaseRecord<'_, [u8], [u8]>,
    ) -> Result<i64> {
        let end = Instant::now() + self.commit_timeout;
        self.begin(end)?;
        let sent = self.send(records, end).and_then(|()| self.send([last], end));
        if sent.is_err() {
            self.abort();
        }
        sent?;
        if self.is_transactional {
            let committed = self.client.commit_transaction(left(end));
            committed.map_err(|error| explain("commit a transaction", &error))?;
        }
        Ok(self.events().offset.load(Ordering::Relaxed))
    }

    /// Makes a write that is waiting fail soon.
    pub(super) fn abandon(&self) {
        self.abandoned.store(true, Ordering::Relaxed);
    }

    /// The request that commits does not say which transaction it means. If it was sent twice, the
    /// first may arrive late and commit a part of the next one (KAFKA-17754). So no transaction
    /// follows a broken connection: a new producer's epoch has the late request refused.
    fn begin(&self, end: Instant) -> Result<()> {
        if !self.is_transactional {
            return Ok(());
        }
        // No record is in flight, so only events count. One that is left may report the break.
        while self.client.in_flight_count() > 0 {
            self.wait(end)?;
        }
        if self.events().disconnected.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Unavailable, "a connection to Kafka has broken"));
        }
        self.client.begin_transaction().map_err(|error| explain("begin a transaction", &error))
    }

    fn abort(&self) {
        self.client.purge(PurgeConfig::default().queue().inflight());
        self.poll();
        if self.is_transactional
            && let Err(error) = self.client.abort_transaction(ABORT_WAIT)
        {
            tracing::debug!(error = %error, "the next owner will abort the transaction");
        }
    }

    /// Returns when all of `records` are acknowledged.
    fn send<'a>(
        &self,
        records: impl IntoIterator<Item = BaseRecord<'a, [u8], [u8]>>,
        end: Instant,
    ) -> Result<()> {
        records.into_iter().try_for_each(|record| self.enqueue(record, end))?;
        while self.unacknowledged() > 0 {
            self.wait(end)?;
        }
        Ok(())
    }

    fn enqueue(&self, mut record: BaseRecord<'_, [u8], [u8]>, end: Instant) -> Result<()> {
        while let Err((error, returned)) = self.client.send(record) {
            // An earlier record that has failed is the cause, if there is one.
            self.wait(end)?;
            if error != KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull) {
                return Err(self.not_written(returned.topic, &error));
            }
            record = returned;
        }
        self.sent.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Waits a moment for acknowledgements.
    fn wait(&self, end: Instant) -> Result<()> {
        std::thread::park_timeout(POLL_INTERVAL);
        self.poll();
        if self.abandoned.load(Ordering::Relaxed) {
            return Err(unfinished(SYSTEM));
        }
        let undelivered = lock(&self.events().undelivered).clone();
        let timed_out = KafkaError::MessageProduction(RDKafkaErrorCode::MessageTimedOut);
        match undelivered {
            Some((topic, error)) if error != timed_out => Err(self.not_written(&topic, &error)),
            None if !left(end).is_zero() => Ok(()),
            _ => Err(self.too_slow()),
        }
    }

    /// Takes the events that are waiting, which count as in flight. May leave some if others arrive.
    fn poll(&self) {
        let mut before = i32::MAX;
        while std::mem::replace(&mut before, self.client.in_flight_count()) != before {
            self.client.poll(Duration::ZERO);
        }
    }

    fn not_written(&self, topic: &str, error: &KafkaError) -> Error {
        let fatal = self.client.client().fatal_error().map(|(code, _)| KafkaError::Global(code));
        explain(&format!("write to the topic {topic}"), fatal.as_ref().unwrap_or(error))
    }

    fn too_slow(&self) -> Error {
        let why = format!(
            "Kafka has not acknowledged {} records within {} s. Are its brokers up, with \
             min.insync.replicas of each partition? If a quota slows this client, raise it or \
             `commit-timeout-ms`, or lower `batch-bytes`",
            self.unacknowledged(),
            self.commit_timeout.as_secs()
        );
        Error::new(ErrorKind::Unavailable, why)
    }

    fn unacknowledged(&self) -> u64 {
        self.sent.load(Ordering::Relaxed) - self.events().delivered.load(Ordering::Acquire)
    }

    fn events(&self) -> &Events {
        self.client.client().context()
    }
}

fn left(end: Instant) -> Duration {
    end.saturating_duration_since(Instant::now())
}
