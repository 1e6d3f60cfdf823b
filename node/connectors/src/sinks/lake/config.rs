//! The settings of a lake in an export file.

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::kit::Secret;
use crate::sinks::ExtendedJson;
use crate::sinks::store::Address;

/// Keys of a `[[sink]]` of kind `lake`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct LakeConfig {
    /// A folder on the node's disk, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or
    /// `az://CONTAINER@ACCOUNT/PREFIX`.
    path: String,
    /// The form of documents in data files. Default `variant`.
    #[serde(default)]
    pub(super) documents: DocumentForm,
    /// Documents from MongoDB as its extended JSON. Default: as Tidegate's JSON.
    pub(super) extended_json: Option<ExtendedJson>,
    /// Adds the column `details`. Default `false`.
    pub(super) details: Option<bool>,
    /// Size of captured changes in bytes after which files are written without waiting for
    /// `delay-ms`. Default 64 MiB; 64 KiB to 1 GiB.
    #[serde(default = "target_file_bytes")]
    pub target_file_bytes: u64,
    /// Longest time in milliseconds that changes wait. Default 10,000.
    #[serde(default = "delay_ms")]
    pub delay_ms: u64,
    /// How data files are compressed. Default `zstd`.
    #[serde(default)]
    pub compression: Compression,
    /// Whether stable fields of documents get columns of their own. Default true.
    #[serde(default = "shred")]
    pub shred: bool,
    /// The URL of a service with a non-standard endpoint.
    pub(super) endpoint: Option<String>,
    /// The region of a bucket on S3. Default `us-east-1`.
    #[serde(default = "region")]
    pub(super) region: String,
    /// For S3 only; may contain `${env:NAME}`. Without it, the node's own credentials are used.
    access_key: Option<Secret>,
    /// For S3, the secret of `access-key`. For Google, the JSON key of a service account; for
    /// Azure, the key of the storage account. Without it, the node's own credentials are used.
    secret_key: Option<Secret>,
    /// Whether `endpoint` may use plain HTTP. Default false.
    #[serde(default)]
    pub(super) allow_http: bool,
    /// A file with the certificates of authorities to trust beside those of this machine.
    pub(super) ca_file: Option<String>,
}

/// How data files are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// zstd, level 1.
    #[default]
    Zstd,
    /// No compression.
    None,
}

/// The form of documents in data files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DocumentForm {
    /// Parquet's Variant type.
    #[default]
    Variant,
    /// JSON text, for readers without Variant support.
    Json,
}

impl DocumentForm {
    /// The name in an export file.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Variant => "variant",
            Self::Json => "json",
        }
    }
}

impl LakeConfig {
    /// Checks the settings, without contacting any other system.
    pub(super) fn validate(&self) -> Result<()> {
        let address = self.address();
        if !(64 << 10..=1 << 30).contains(&self.target_file_bytes) {
            return Err(address.refuse("target-file-bytes must be from 65536 to 1073741824"));
        }
        if self.extended_json.is_some() && self.documents != DocumentForm::Json {
            return Err(address.refuse("extended-json needs documents = \"json\""));
        }
        address.validate()
    }

    pub(in crate::sinks) fn address(&self) -> Address<'_> {
        Address {
            kind: "lake",
            name: super::SYSTEM,
            path: &self.path,
            endpoint: self.endpoint.as_deref(),
            region: &self.region,
            access_key: self.access_key.as_ref(),
            secret_key: self.secret_key.as_ref(),
            allow_http: self.allow_http,
            ca_file: self.ca_file.as_deref(),
        }
    }
}

fn target_file_bytes() -> u64 {
    64 << 20
}

fn delay_ms() -> u64 {
    10_000
}

fn shred() -> bool {
    true
}

fn region() -> String {
    "us-east-1".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::parse;
    use crate::sinks::store::{Location, Service};

    fn read(table: toml::Table) -> Result<LakeConfig> {
        let config: LakeConfig = parse("[[sink]]", table)?;
        config.validate()?;
        Ok(config)
    }

    #[test]
    fn a_path_is_parsed_into_service_bucket_and_prefix() {
        let location = |path: &str| {
            let mut table = toml::Table::new();
            table.insert("path".into(), path.into());
            read(table).and_then(|config| config.address().location())
        };
        let bucket = |service, bucket: &str, prefix: &str| Location::Bucket {
            service,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        };
        let azure = || Service::Azure { account: "acme1".to_owned() };
        for (path, wanted) in [
            ("s3://b/x/y/", bucket(Service::S3, "b", "x/y")),
            ("s3://b", bucket(Service::S3, "b", "")),
            ("gs://b/x", bucket(Service::Google, "b", "x")),
            ("az://c@acme1/x/y", bucket(azure(), "c", "x/y")),
            ("az://c@acme1.blob.core.windows.net", bucket(azure(), "c", "")),
            ("az://c@acme1.dfs.core.windows.net/x", bucket(azure(), "c", "x")),
            ("/data", Location::Folder("/data".into())),
        ] {
            assert_eq!(location(path).unwrap(), wanted, "{path}");
        }
        for (path, advice) in [
            ("s3://", "names no bucket"),
            ("gs:///x", "names no bucket"),
            ("az://@acme1/x", "names no bucket"),
            ("az://c/x", "az://CONTAINER@ACCOUNT/PREFIX"),
            ("az://c@acme1.example.com/x", "set `endpoint`"),
            ("hdfs://b", "gs://BUCKET/PREFIX"),
            ("data", "must be absolute"),
        ] {
            let refused = location(path).unwrap_err().to_string();
            assert!(refused.contains(advice), "{path}: {refused}");
        }
    }

    #[test]
    fn a_secret_is_not_printed() {
        let config = read(toml::toml! {
            path = "s3://b"
            access-key = "AKIA"
            secret-key = "hush"
        });
        let config = config.unwrap();
        assert!(!format!("{config:?}").contains("hush"));
        assert_eq!(config.address().credentials().unwrap(), Some(("AKIA".into(), "hush".into())));
    }

    #[test]
    fn incomplete_keys_and_tiny_files_are_refused() {
        let refused = |table| read(table).unwrap_err().to_string();
        assert!(
            refused(toml::toml! { path = "/l"
            access-key = "a" })
            .contains("go together")
        );
        assert!(
            refused(toml::toml! { path = "gs://b"
            access-key = "a"
            secret-key = "b" })
            .contains("set secret-key alone")
        );
        assert!(
            refused(toml::toml! { path = "/l"
            target-file-bytes = 1 })
            .contains("target-file-bytes")
        );
    }
}
