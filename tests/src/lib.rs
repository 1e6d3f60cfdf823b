//! What tests of several processes share: the servers they start, the networks these run in, the
//! faults that are injected, and the oracles that judge the results.

pub mod bench_page;
pub mod bson_samples;
pub mod certificates;
pub mod clock;
pub mod cluster;
pub mod damage;
pub mod debezium;
pub mod delta;
pub mod documents;
pub mod dynamodb_local;
pub mod faketime;
pub mod faults;
pub mod feed;
pub mod figures;
pub mod jwt;
pub mod kafka;
pub mod lake;
pub mod latest;
pub mod machine;
pub mod mongodb_server;
pub mod oracle;
pub mod parsers;
pub mod ports;
pub mod postgres;
pub mod redis_data;
pub mod redis_server;
pub mod setup;
pub mod world;

/// The result of something that may fail for any reason.
pub type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Prints a line to the terminal.
#[expect(clippy::print_stdout, reason = "benchmarks are programs for a terminal")]
pub fn print_line(text: &str) {
    println!("{text}");
}
