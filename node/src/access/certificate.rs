//! Keeps a program's own certificate current, and warns before it ends.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tidegate_transport::Tls;
use tokio::time::Instant;

use crate::clock;
use crate::telemetry;

/// How often the files are read.
const INTERVAL: Duration = Duration::from_secs(2);
/// Warnings begin this long before the certificate ends.
pub(crate) const WARNING: Duration = Duration::from_secs(30 * 86_400);
/// How often a warning is repeated.
const REPEAT: Duration = Duration::from_secs(86_400);
/// Files that are replaced one by one do not fit together meanwhile.
const PATIENCE: Duration = Duration::from_secs(10);

/// Takes over replaced files for as long as it is polled.
pub(crate) async fn keep_certificate(tls: Arc<Tls>) {
    let (mut warned, mut wrong_since): (Option<Instant>, Option<Instant>) = (None, None);
    loop {
        let files = Arc::clone(&tls);
        match tokio::task::spawn_blocking(move || files.refresh()).await {
            Ok(Ok(changed)) => {
                if changed {
                    warned = None;
                    tracing::info!("new connections use the replaced certificates");
                }
                wrong_since = None;
            }
            Ok(Err(error)) => {
                let since = *wrong_since.get_or_insert_with(Instant::now);
                if since.elapsed() > PATIENCE {
                    tracing::warn!(error = %error, "still using the previous certificates");
                    wrong_since = Some(Instant::now() + REPEAT / 24);
                }
            }
            Err(_) => return,
        }
        if let Some(left) = left(&tls) {
            telemetry::certificate_left(left);
            if left < WARNING && warned.is_none_or(|at| at.elapsed() > REPEAT) {
                warned = Some(Instant::now());
                let days = left.as_secs() / 86_400;
                tracing::warn!(
                    days,
                    "this node's certificate or its authority ends soon; see `tidegate cert renew`"
                );
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// How long the program's own certificate and its authorities are still valid; zero if one has ended.
pub(crate) fn left(tls: &Tls) -> Option<Duration> {
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(clock::now_ms().unsigned_abs());
    Some(tls.ends()?.duration_since(now).unwrap_or_default())
}
