//! A node's own AWS credentials, found by the same chain as in every AWS program: environment,
//! profile, web identity, container, machine.
//!
//! The object store's library only supports some of these, in another order.

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_config::default_provider::credentials::DefaultCredentialsChain;
use aws_config::provider_config::ProviderConfig;
use aws_config::timeout::TimeoutConfig;
use aws_config::{BehaviorVersion, Region};
// All crates of the SDK share this type.
use aws_sdk_dynamodb::config::{Credentials, ProvideCredentials as _};
use aws_smithy_http_client::tls;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use tokio::sync::{Mutex, OnceCell};
use tonic::async_trait;

use crate::kit::clock;

/// Credentials without an expiry are looked up again after this time, as they may have changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Other credentials are looked up again this long before they expire.
const REFRESH_BEFORE_EXPIRY: Duration = Duration::from_secs(5 * 60);
/// Shortest time between two lookups.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Longest time for one lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Looks up credentials when they are first needed, and again before they expire.
#[derive(Debug)]
pub(super) struct AwsCredentials {
    region: String,
    chain: OnceCell<DefaultCredentialsChain>,
    cached: Mutex<Option<Cached>>,
}

#[derive(Debug)]
struct Cached {
    credential: Arc<AwsCredential>,
    /// When to look them up again, and when they expire.
    refresh_ms: i64,
    expires_ms: i64,
}

impl AwsCredentials {
    /// Looks up nothing yet. `region` is where roles are assumed.
    pub(super) fn new(region: &str) -> Self {
        let (chain, cached) = (OnceCell::new(), Mutex::new(None));
        Self { region: region.to_owned(), chain, cached }
    }

    async fn chain(&self) -> &DefaultCredentialsChain {
        let build = || {
            let provider = tls::Provider::Rustls(tls::rustls_provider::CryptoMode::Ring);
            let http = aws_smithy_http_client::Builder::new().tls_provider(provider).build_https();
            let config = ProviderConfig::without_region()
                .with_behavior_version(Some(BehaviorVersion::v2026_01_12()))
                .with_timeout_config(
                    TimeoutConfig::builder().operation_timeout(LOOKUP_TIMEOUT).build(),
                )
                .with_http_client(http);
            let region = Region::new(self.region.clone());
            let chain = DefaultCredentialsChain::builder().configure(config).region(region);
            // Too large for the stack.
            Box::pin(chain.build())
        };
        self.chain.get_or_init(build).await
    }
}

#[async_trait]
impl CredentialProvider for AwsCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        let now_ms = clock::now_ms();
        if let Some(cached) = &*cached
            && now_ms < cached.refresh_ms.min(cached.expires_ms)
        {
            return Ok(Arc::clone(&cached.credential));
        }
        match Box::pin(self.chain().await.provide_credentials()).await {
            Ok(found) => {
                let found = Cached::new(now_ms, &found);
                Ok(Arc::clone(&cached.insert(found).credential))
            }
            Err(error) => match &mut *cached {
                // The provider is temporarily down, but these are still valid.
                Some(cached) if now_ms < cached.expires_ms => {
                    cached.refresh_ms = now_ms + millis(RETRY_INTERVAL);
                    Ok(Arc::clone(&cached.credential))
                }
                _ => Err(explain(&error)),
            },
        }
    }
}

impl Cached {
    fn new(now_ms: i64, found: &Credentials) -> Self {
        let expiry = found.expiry().and_then(|at: SystemTime| at.duration_since(UNIX_EPOCH).ok());
        let (refresh_ms, expires_ms) = match expiry.map(millis) {
            Some(expires_ms) => (
                (expires_ms - millis(REFRESH_BEFORE_EXPIRY)).max(now_ms + millis(RETRY_INTERVAL)),
                expires_ms,
            ),
            None => (now_ms + millis(REFRESH_INTERVAL), i64::MAX),
        };
        let credential = Arc::new(AwsCredential {
            key_id: found.access_key_id().to_owned(),
            secret_key: found.secret_access_key().to_owned(),
            token: found.session_token().map(str::to_owned),
        });
        Self { credential, refresh_ms, expires_ms }
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// `Unauthenticated` if there are no credentials. Any other error comes from the provider and may
/// be temporary. Only the SDK's texts distinguish the two.
fn explain(error: &(dyn StdError + 'static)) -> object_store::Error {
    const MISSING: [&str; 2] = ["was not enabled", "was not properly configured"];
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let texts: Vec<String> = causes.map(ToString::to_string).collect();
    let is_missing = texts.first().is_some_and(|text| MISSING.iter().any(|it| text.contains(it)));
    let source = texts.join(": ").into();
    match is_missing {
        true => object_store::Error::Unauthenticated { path: String::new(), source },
        false => object_store::Error::Generic { store: "S3", source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    fn refresh_and_expiry(lasts_ms: Option<i64>) -> (i64, i64) {
        let end = |lasts: i64| UNIX_EPOCH + Duration::from_millis((NOW_MS + lasts).unsigned_abs());
        let found = Credentials::new("id", "secret", None, lasts_ms.map(end), "test");
        let cached = Cached::new(NOW_MS, &found);
        (cached.refresh_ms - NOW_MS, cached.expires_ms.saturating_sub(NOW_MS))
    }

    #[test]
    fn credentials_are_looked_up_again_before_they_expire() {
        let minutes = |minutes: i64| minutes * 60_000;
        assert_eq!(refresh_and_expiry(Some(minutes(60))), (minutes(55), minutes(60)));
        assert_eq!(
            refresh_and_expiry(Some(minutes(3))),
            (30_000, minutes(3)),
            "not with every request"
        );
        assert_eq!(refresh_and_expiry(None).0, minutes(15));
    }

    #[test]
    fn missing_credentials_are_distinguished_from_a_provider_that_is_down() {
        let error_of = |text: &str| explain(&std::io::Error::other(text.to_owned()));
        let error = error_of("the credential provider was not enabled");
        assert!(matches!(error, object_store::Error::Unauthenticated { .. }));
        let error = error_of("an error occurred while loading credentials");
        assert!(matches!(error, object_store::Error::Generic { .. }));
    }
}
