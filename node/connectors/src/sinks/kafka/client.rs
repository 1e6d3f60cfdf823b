//! What all clients of librdkafka share: how they connect, what they report, and how they end.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::KafkaError;
use rdkafka::producer::{DeliveryResult, ProducerContext};
use rdkafka::{ClientConfig, ClientContext, Message as _};

use super::config::{KafkaConfig, Mechanism};
use super::errors;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{resolve, tls};

const SECTION: &str = "the kafka sink";
/// Defaults that differ from the library's, each with all its names.
const DEFAULTS: [(&[&str], &str); 8] = [
    (&["client.id"], "tidegate"),
    // As the Java client, so that a key is in the partition where other programs expect it.
    (&["partitioner", "topic.partitioner"], "murmur2_random"),
    (&["compression.type", "compression.codec"], "lz4"),
    // A commit waits for this twice: with its last records, and with its checkpoint.
    (&["linger.ms", "queue.buffering.max.ms"], "2"),
    (&["retry.backoff.ms"], "10"),
    (&["reconnect.backoff.ms"], "20"),
    // How long a topic that the brokers do not know is taken for one that is being created.
    (&["topic.metadata.propagation.max.ms"], "3000"),
    // The limit that counts is that of the topic.
    (&["message.max.bytes"], "100000000"),
];

/// A client that ends on a thread of its own, since that waits for the library's threads.
pub(super) struct Client<T: Send + 'static>(Option<T>);

impl<T: FromClientConfigAndContext<Events> + Send> Client<T> {
    /// Resolves references, and reads certificates. `fixed` overrides the user's properties.
    pub(super) fn new(config: &KafkaConfig, fixed: &[(&str, &str)]) -> Result<Self> {
        // Keeps OpenSSL from freeing its state at exit, while the library's threads still use it.
        openssl_sys::init();
        let mut all = connection(config)?;
        for (names, value) in DEFAULTS {
            if !names.iter().any(|name| config.properties.0.contains_key(*name)) {
                all.set(names[0], value);
            }
        }
        for (name, value) in &config.properties.0 {
            all.set(name, resolve(value)?);
        }
        for (name, value) in fixed {
            all.set(*name, *value);
        }
        all.set("allow.auto.create.topics", "false").set_log_level(RDKafkaLogLevel::Debug);
        let client = all.create_with_context(Events::default());
        Ok(Self(Some(client.map_err(|error| errors::not_created(&error))?)))
    }
}

impl<T: Send> Deref for Client<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("it is only taken when dropped")
    }
}

impl<T: Send> Drop for Client<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        // If no thread starts, the client ends here.
        drop(std::thread::Builder::new().name("kafka-close".into()).spawn(move || drop(client)));
    }
}

fn connection(config: &KafkaConfig) -> Result<ClientConfig> {
    let mut all = ClientConfig::new();
    let protocol = match (config.user.is_some(), config.is_encrypted()) {
        (false, false) => "plaintext",
        (false, true) => "ssl",
        (true, false) => "sasl_plaintext",
        (true, true) => "sasl_ssl",
    };
    all.set("bootstrap.servers", resolve(&config.brokers)?).set("security.protocol", protocol);
    if let (Some(user), Some(password)) = (&config.user, &config.password) {
        let mechanism = match config.mechanism {
            Mechanism::Plain => "PLAIN",
            Mechanism::ScramSha256 => "SCRAM-SHA-256",
            Mechanism::ScramSha512 => "SCRAM-SHA-512",
        };
        all.set("sasl.mechanism", mechanism);
        all.set("sasl.username", resolve(user)?).set("sasl.password", resolve(&password.0)?);
    }
    let files = config.tls_files();
    if let Some(file) = files.ca_file {
        all.set("ssl.ca.pem", tls::authorities(file, SECTION)?);
    }
    if let (Some(certificate), Some(key)) = (files.certificate_file, files.key_file) {
        // For the same errors as other connectors give.
        files.open(SECTION)?;
        all.set("ssl.certificate.location", resolve(certificate)?);
        all.set("ssl.key.location", resolve(key)?);
    }
    Ok(all)
}

/// What the library has reported while its client was polled.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// The number of records that the brokers have acknowledged.
    pub(super) delivered: AtomicU64,
    /// The offset of the last of them.
    pub(super) offset: AtomicI64,
    /// The first record that failed: its topic, and why.
    pub(super) undelivered: Mutex<Option<(String, KafkaError)>>,
    /// A connection has ended, so that a request may have been sent twice.
    pub(super) disconnected: AtomicBool,
    /// Why a connection failed. Calls only time out, even if a password is wrong.
    pub(super) trouble: Mutex<Option<Error>>,
}

impl ClientContext for Events {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(facility, message, "librdkafka");
        if ["FAIL", "REQTMOUT"].contains(&facility) {
            self.disconnected.store(true, Ordering::Relaxed);
            self.note(errors::not_connected(None, message));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.note(errors::not_connected(error.rdkafka_error_code(), reason));
    }
}

impl Events {
    /// Keeps the first trouble, unless a later one needs an operator.
    fn note(&self, trouble: Error) {
        let mut known = lock(&self.trouble);
        if known.is_none() || trouble.kind() == ErrorKind::Config {
            *known = Some(trouble);
        }
    }
}

impl ConsumerContext for Events {}

impl ProducerContext for Events {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(record) => {
                self.offset.store(record.offset(), Ordering::Relaxed);
                self.delivered.fetch_add(1, Ordering::Release);
            }
            Err((error, record)) => {
                let failure = || (record.topic().to_owned(), error.clone());
                lock(&self.undelivered).get_or_insert_with(failure);
            }
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
