//! Bounds on memory, disk and connections.

use serde::Deserialize;
use tidegate_connectors::error::{Error, ErrorKind, Result};

/// How much may be in flight: the `[limits]` table of a settings file.
///
/// Every queue, batch and wait in the node is bounded by one of these.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Limits {
    /// Bytes after which a batch is closed. Default 256 KiB.
    pub batch_bytes: usize,
    /// Bytes of a shard's changes read ahead of one sink. Default 4 MiB.
    pub fetch_credit_bytes: u64,
    /// Bytes of a shard's newest batches kept in memory for writers, feeds and
    /// copies. Default 2 MiB.
    pub recent_bytes: usize,
    /// Bytes of a snapshot page read ahead. Default 256 KiB.
    pub page_bytes: usize,
    /// Largest gRPC message accepted, decompressed. Default 64 MiB: fits a batch
    /// with one change of the largest document, before and after.
    pub message_bytes: usize,
    /// Connections to one listener at the same time; never more than a third of the files that the
    /// process may open. Default 8192.
    pub connections: usize,
    /// Those of them that may come from one address, so that nobody takes them all. Default 4096.
    pub connections_per_address: usize,
    /// Seconds that a caller may take to complete its TLS handshake, and then to begin with its
    /// first call. Default 10; 1 to 300.
    pub handshake_s: u64,
    /// Calls per second of one caller, by certificate, token or address. Calls between nodes, and to
    /// a document store, are not counted. By default 1000 over encrypted connections, and no limit
    /// over plain text, whose callers cannot be told apart behind one address.
    pub calls_per_second: Option<u32>,
    /// Wrong tokens and JWTs per minute from one address. After that, only those that it has used
    /// successfully are accepted from it. Default 60.
    pub failed_logins_per_minute: u32,
    /// Concurrent gRPC streams per connection. Default 16384.
    pub streams_per_connection: u32,
    /// Feeds that a node serves at the same time. Default 1024.
    pub feeds: usize,
    /// Free disk space below which the spool accepts nothing more. Below twice this, it keeps
    /// no delivered changes, whatever `[retention]` says. Default 256 MiB.
    pub disk_free_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_bytes: 256 << 10,
            fetch_credit_bytes: 4 << 20,
            recent_bytes: 2 << 20,
            page_bytes: 256 << 10,
            message_bytes: 64 << 20,
            connections: 8192,
            connections_per_address: 4096,
            handshake_s: 10,
            calls_per_second: None,
            failed_logins_per_minute: 60,
            streams_per_connection: 16384,
            feeds: 1024,
            disk_free_bytes: 256 << 20,
        }
    }
}

impl Limits {
    pub(super) fn check(&self) -> Result<()> {
        if !(4096..=4 << 20).contains(&self.batch_bytes) {
            let why = "[limits] batch-bytes must be from 4096 to 4194304";
            return Err(Error::new(ErrorKind::Config, why));
        }
        if self.connections.min(self.connections_per_address) < 64 {
            let why = "[limits] connections and connections-per-address must be at least 64: nodes \
                       need several each";
            return Err(Error::new(ErrorKind::Config, why));
        }
        if !(1..=300).contains(&self.handshake_s) {
            let why = "[limits] handshake-s must be from 1 to 300";
            return Err(Error::new(ErrorKind::Config, why));
        }
        if self.calls_per_second == Some(0) || self.failed_logins_per_minute == 0 {
            let why = "[limits] calls-per-second and failed-logins-per-minute must be at least 1";
            return Err(Error::new(ErrorKind::Config, why));
        }
        if self.message_bytes < 48 << 20 {
            let why =
                "[limits] message-bytes must be at least 50331648: one batch may be that large";
            return Err(Error::new(ErrorKind::Config, why));
        }
        Ok(())
    }
}
