//! Connects to buckets, with the settings and credentials that each service needs.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};

use super::address::{Address, Service};
use super::credentials::AwsCredentials;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::tls;

/// Longest time for one request. Enough for a data file of 64 MiB at 2 MiB/s.
const REQUEST_SECONDS_MAX: u64 = 40;
/// Retries of one request before the writer's own backoff takes over.
const RETRIES_MAX: usize = 3;

/// Creates a client for the bucket. Sends nothing yet.
pub(super) fn connect(
    address: &Address<'_>,
    service: &Service,
    bucket: &str,
) -> Result<Arc<dyn ObjectStore>> {
    match service {
        Service::S3 => s3(address, bucket),
        Service::Google => google(address, bucket),
        Service::Azure { account } => azure(address, account, bucket),
    }
}

fn s3(address: &Address<'_>, bucket: &str) -> Result<Arc<dyn ObjectStore>> {
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(address.region)
        .with_client_options(options(address)?)
        .with_retry(retries());
    if let Some(endpoint) = address.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    builder = match address.credentials()? {
        Some((access, secret)) => builder.with_access_key_id(access).with_secret_access_key(secret),
        None => builder.with_credentials(Arc::new(AwsCredentials::new(address.region))),
    };
    let client = builder.build().map_err(|error| unusable("S3").because(error))?;
    Ok(Arc::new(client))
}

fn google(address: &Address<'_>, bucket: &str) -> Result<Arc<dyn ObjectStore>> {
    let secret = address.secret()?;
    let has_key = secret.is_some();
    // The environment may refer to a key file, and two keys are an error.
    let mut builder = match secret {
        Some(key) => GoogleCloudStorageBuilder::new().with_service_account_key(key),
        None => GoogleCloudStorageBuilder::from_env(),
    };
    if let Some(endpoint) = address.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let builder = builder
        .with_bucket_name(bucket)
        .with_client_options(options(address)?)
        .with_retry(retries());
    let client = builder.build().map_err(|error| match has_key {
        // Omit the cause, as it may quote the key.
        true => unusable("Google; `secret-key` must be the JSON key of a service account"),
        false => unusable("Google").because(error),
    })?;
    Ok(Arc::new(client))
}

fn azure(address: &Address<'_>, account: &str, container: &str) -> Result<Arc<dyn ObjectStore>> {
    let secret = address.secret()?;
    let has_key = secret.is_some();
    let mut builder = match secret {
        Some(key) => MicrosoftAzureBuilder::new().with_access_key(key),
        None => MicrosoftAzureBuilder::from_env(),
    };
    if let Some(endpoint) = address.endpoint {
        builder = builder.with_endpoint(endpoint.to_owned());
    }
    let builder = builder
        .with_account(account)
        .with_container_name(container)
        .with_client_options(options(address)?)
        .with_retry(retries());
    let client = builder.build().map_err(|error| match has_key {
        true => unusable("Azure; `secret-key` must be a key of the storage account"),
        false => unusable("Azure").because(error),
    })?;
    Ok(Arc::new(client))
}

fn options(address: &Address<'_>) -> Result<ClientOptions> {
    let options = ClientOptions::new()
        .with_timeout(Duration::from_secs(REQUEST_SECONDS_MAX))
        .with_allow_http(address.allow_http);
    let Some(ca_file) = address.ca_file else { return Ok(options) };
    let authorities = tls::authorities(ca_file, &address.section())?;
    let authorities = Certificate::from_pem_bundle(authorities.as_bytes());
    let authorities = authorities.map_err(|error| {
        address.refuse("ca-file has a certificate that is not usable").because(error)
    })?;
    Ok(authorities.into_iter().fold(options, ClientOptions::with_root_certificate))
}

fn retries() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: RETRIES_MAX,
        retry_timeout: Duration::from_secs(REQUEST_SECONDS_MAX),
    }
}

fn unusable(service: &str) -> Error {
    Error::new(ErrorKind::Config, format!("set up the connection to {service}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::parse;
    use crate::sinks::LakeConfig;
    use crate::sinks::store::Location;

    fn connected(mut table: toml::Table, path: &str) -> Result<String> {
        // The binary does the same on startup. Repeating it is refused, which does no harm.
        drop(rustls::crypto::ring::default_provider().install_default());
        table.insert("path".to_owned(), path.into());
        let config: LakeConfig = parse("[[sink]]", table)?;
        let Location::Bucket { service, bucket, .. } = config.address().location()? else {
            panic!("{path} is not a bucket")
        };
        connect(&config.address(), &service, &bucket).map(|store| store.to_string())
    }

    /// Sends nothing, and looks for no credentials: they are in the table.
    #[test]
    fn each_service_takes_its_own_kind_of_key() {
        let key = r#"{"private_key": "-", "private_key_id": "1", "client_email": "a@b",
                      "disable_oauth": true}"#;
        let with = |secret: &str| {
            toml::Table::from_iter([("secret-key".to_owned(), toml::Value::from(secret))])
        };
        assert!(connected(with(key), "gs://b/x").unwrap().contains("(b)"));
        assert!(connected(with("c2VjcmV0"), "az://c@acme/x").unwrap().contains("container: c"));
        for (path, advice) in [("gs://b", "JSON key"), ("az://c@acme", "storage account")] {
            let refused = connected(with("hush, hush"), path).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::Config);
            let text = refused.to_string();
            assert!(text.contains(advice) && !text.contains("hush"), "{text}");
        }
    }
}
