//! The library's errors, each with its kind and its remedy.

use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

use crate::error::{Error, ErrorKind};

/// What another try does not cure.
const LASTING: [(&[Code], &str); 10] = [
    (
        &[Code::TopicAuthorizationFailed],
        "grant the user Write, Create and DescribeConfigs on the sink's topics, and also Read on \
         its checkpoint topic",
    ),
    (
        &[Code::TransactionalIdAuthorizationFailed],
        "grant the user Write on transactional ids that begin with `transactional-id-prefix`",
    ),
    (
        &[Code::ClusterAuthorizationFailed],
        "grant the user Write on the sink's topics; before Kafka 2.8 also IdempotentWrite",
    ),
    (
        &[Code::InvalidTransactionTimeout],
        "lower `commit-timeout-ms` to the brokers' transaction.max.timeout.ms",
    ),
    (
        &[Code::InvalidReplicationFactor, Code::InvalidPartitions, Code::InvalidConfig],
        "correct `replicas`, `partitions` or `topic-properties`",
    ),
    (&[Code::PolicyViolation], "a policy of the cluster forbids it; create the topic yourself"),
    (
        &[Code::InvalidTopic],
        "Kafka reserves the name, or has one that differs only in `.` and `_`; change `topic`",
    ),
    (
        &[Code::MessageSizeTooLarge, Code::MessageBatchTooLarge],
        "raise the topic's max.message.bytes, or let the user read it: grant DescribeConfigs",
    ),
    (
        &[Code::InvalidRecord, Code::InvalidTimestamp],
        "check this node's clock, and what the topic demands of its records",
    ),
    (
        &[Code::UnsupportedFeature, Code::UnsupportedVersion, Code::UnsupportedCompressionType],
        "the brokers lack this; try delivery = \"at-least-once\", or another compression.type",
    ),
];

/// The error of the call `what`: `Config` if it lasts, otherwise `Unavailable`.
pub(super) fn explain(what: &str, error: &KafkaError) -> Error {
    let code = if let KafkaError::AdminOp(code) = error { Some(*code) } else { None };
    let code = code.or_else(|| error.rdkafka_error_code()).unwrap_or(Code::Unknown);
    match LASTING.iter().find(|(codes, _)| codes.contains(&code)) {
        Some((_, remedy)) => Error::new(ErrorKind::Config, format!("{what}: {code}; {remedy}")),
        None => Error::new(ErrorKind::Unavailable, format!("{what}: {error}")),
    }
}

/// A connection has failed, for the library's `reason`.
pub(super) fn not_connected(code: Option<Code>, reason: &str) -> Error {
    // The library also has these codes for a connection that breaks during its handshake.
    let is_broken = ["Local: ", "Connection reset", "Broken pipe", "Disconnected"];
    let code = code.filter(|_| !is_broken.iter().any(|words| reason.contains(words)));
    // With TLS 1.3, a client's certificate is refused after the handshake, as if a read had failed.
    let is_refused = reason.contains("SSL alert number") && !reason.contains("internal error");
    let (kind, remedy) = match is_refused.then_some(Code::SSL).or(code) {
        Some(Code::Authentication) => (ErrorKind::Config, "`user`, `password` and `mechanism`"),
        Some(Code::SSL) => (ErrorKind::Config, "`tls`, `ca-file` and `certificate-file`"),
        _ => (ErrorKind::Unavailable, "`brokers`, `tls`, `user`, and their advertised.listeners"),
    };
    Error::new(kind, format!("connect to Kafka: {reason}; check {remedy}"))
}

/// Leaves out what the library says of a property, since it quotes the value.
pub(super) fn not_created(error: &KafkaError) -> Error {
    let why = if let KafkaError::ClientConfig(_, _, name, _) = error {
        format!("librdkafka has no property {name}, or refuses its value")
    } else {
        format!("{error}; correct `properties`")
    };
    Error::new(ErrorKind::Config, format!("start a client of Kafka: {why}"))
}
