//! The `[[sink]]` table of kind `delta`.

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::kit::{Secret, check_bounds};
use crate::sinks::ExtendedJson;
use crate::sinks::store::Address;

/// `deploy/delta.md` describes each setting.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct DeltaConfig {
    pub(super) path: String,
    pub(super) shape: Shape,
    deletes: Deletes,
    pub(super) extended_json: Option<ExtendedJson>,
    pub(super) batch_bytes: u64,
    pub(super) delay_ms: u64,
    pub(super) retention_hours: u32,
    pub(super) index_bytes: u64,
    endpoint: Option<String>,
    region: String,
    access_key: Option<Secret>,
    secret_key: Option<Secret>,
    allow_http: bool,
    ca_file: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Shape {
    /// One row for each key.
    Current,
    /// One row for each change.
    Changes,
}

/// How rows of [`Shape::Current`] are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Deletes {
    Vectors,
    Rewrite,
}

impl Default for DeltaConfig {
    fn default() -> Self {
        Self {
            path: String::new(),
            shape: Shape::Current,
            deletes: Deletes::Vectors,
            extended_json: None,
            batch_bytes: 64 << 20,
            delay_ms: 30_000,
            retention_hours: 7 * 24,
            index_bytes: 4 << 30,
            endpoint: None,
            region: "us-east-1".to_owned(),
            access_key: None,
            secret_key: None,
            allow_http: false,
            ca_file: None,
        }
    }
}

impl DeltaConfig {
    /// Contacts nothing, and resolves no reference.
    pub(super) fn validate(&self) -> Result<()> {
        let address = self.address();
        if self.path.is_empty() {
            return Err(address.refuse("`path` is missing; name a folder, or s3://BUCKET/PREFIX"));
        }
        let bounds = [
            ("batch-bytes", self.batch_bytes, 64 << 10, 1 << 30),
            ("delay-ms", self.delay_ms, 0, 3_600_000),
            // Files that are not committed yet must outlive it.
            ("retention-hours", self.retention_hours.into(), 1, 100 * 365 * 24),
            ("index-bytes", self.index_bytes, 1 << 10, 1 << 40),
        ];
        check_bounds(&bounds).map_err(|why| address.refuse(&why))?;
        address.validate()
    }

    pub(super) fn address(&self) -> Address<'_> {
        Address {
            kind: "delta",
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

    /// Whether new tables get deletion vectors.
    pub(super) fn uses_vectors(&self) -> bool {
        self.shape == Shape::Current && self.deletes == Deletes::Vectors
    }

    /// What was removed or replaced before the result is no longer kept.
    pub(super) fn expiry_ms(&self, now_ms: i64) -> i64 {
        now_ms - i64::from(self.retention_hours) * 3_600_000
    }
}
