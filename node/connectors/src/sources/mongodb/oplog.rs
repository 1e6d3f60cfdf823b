//! How long the oplog keeps a change.

use std::time::Duration;

use mongodb::bson::rawdoc;
use tokio::sync::watch;

use super::catalog;
use super::client::Client;
use super::errors::Failure;
use super::reply::milliseconds;
use crate::bson::Document;
use crate::error::Result;

const INTERVAL: Duration = Duration::from_secs(20);
/// An estimate beyond a year would say nothing more.
const WINDOW_MS_MAX: u64 = 365 * 86_400_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Oplog {
    /// The cluster time of its first entry.
    pub(super) oldest: u64,
    /// The time that it spans; if it is not full yet, that it will span at its rate so far.
    pub(super) window_ms: u64,
}

impl Oplog {
    /// `None` in a sharded cluster, and without the right to read it.
    pub(super) async fn read(client: &Client) -> Result<Option<Self>> {
        let hello = client.hello().await?;
        if hello.is_sharded {
            return Ok(None);
        }
        let command = rawdoc! {
            "find": "oplog.rs", "sort": { "$natural": 1 }, "limit": 1, "projection": { "ts": 1 },
        };
        let reply = client.first("read the oplog", "local", command).await;
        if reply.as_ref().is_err_and(Failure::is_denial) {
            return Ok(None);
        }
        let time = |entry: &[u8]| Document::new(entry).ok()?.get("ts").timestamp();
        let Some(oldest) = reply?.documents.first().and_then(|it| time(it)) else {
            return Ok(None);
        };
        let size = catalog::size(client, "local", "oplog.rs").await?;
        let spanned = milliseconds(hello.time).abs_diff(milliseconds(oldest)).max(1000);
        let percent = (size.bytes_max.saturating_mul(100) / size.bytes.max(1)).max(100);
        Ok(Some(Self {
            oldest,
            window_ms: (spanned.saturating_mul(percent) / 100).min(WINDOW_MS_MAX),
        }))
    }

    /// When it will drop the entry of this cluster time.
    pub(super) fn kept_until_ms(self, time: u64) -> i64 {
        milliseconds(time).saturating_add_unsigned(self.window_ms)
    }
}

/// Keeps `measured` current, unless it is `None`: a refusal would be logged by the server each time.
pub(super) async fn measure(client: Client, measured: watch::Sender<Option<Oplog>>) {
    while measured.borrow().is_some() {
        tokio::time::sleep(INTERVAL).await;
        match Oplog::read(&client).await {
            Ok(oplog) => _ = measured.send_replace(oplog),
            Err(error) => tracing::debug!(error = %error, "the headroom is not updated"),
        }
    }
}
