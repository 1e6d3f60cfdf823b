//! Where a store is, and how to log in: the settings that all sinks with a `path` share.

use std::path::PathBuf;

use crate::error::{Error, ErrorKind, Result};
use crate::kit::{Secret, resolve};

/// Host suffixes that may follow the name of an Azure storage account.
const AZURE_HOSTS: [&str; 2] = [".blob.core.windows.net", ".dfs.core.windows.net"];

/// `deploy/sinks.md` describes each setting.
#[derive(Clone, Copy, Debug)]
pub(in crate::sinks) struct Address<'a> {
    /// The sink's kind, and what errors call its store.
    pub(in crate::sinks) kind: &'static str,
    pub(in crate::sinks) name: &'static str,
    pub(in crate::sinks) path: &'a str,
    pub(in crate::sinks) endpoint: Option<&'a str>,
    pub(in crate::sinks) region: &'a str,
    pub(in crate::sinks) access_key: Option<&'a Secret>,
    pub(in crate::sinks) secret_key: Option<&'a Secret>,
    pub(in crate::sinks) allow_http: bool,
    pub(in crate::sinks) ca_file: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sinks) enum Location {
    /// On this node's disk.
    Folder(PathBuf),
    /// In a bucket, below a prefix.
    Bucket { service: Service, bucket: String, prefix: String },
}

/// The service that stores a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sinks) enum Service {
    /// Amazon S3 or a compatible store.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage, where a bucket is a container of a storage account.
    Azure { account: String },
}

impl Address<'_> {
    /// Checks the settings, without contacting any other system.
    pub(in crate::sinks) fn validate(&self) -> Result<()> {
        let (access, secret) = (self.access_key.is_some(), self.secret_key.is_some());
        match self.location()? {
            Location::Bucket { service: Service::Google | Service::Azure { .. }, .. } if access => {
                Err(self.refuse("access-key is for s3:// only; set secret-key alone"))
            }
            Location::Bucket { service: Service::S3, .. } | Location::Folder(_)
                if access != secret =>
            {
                Err(self.refuse("access-key and secret-key go together"))
            }
            Location::Bucket { .. } | Location::Folder(_) => Ok(()),
        }
    }

    pub(in crate::sinks) fn location(&self) -> Result<Location> {
        let Some((scheme, rest)) = self.path.split_once("://") else {
            if !self.path.starts_with('/') {
                return Err(self.refuse("path must be absolute: a node may start anywhere"));
            }
            return Ok(Location::Folder(PathBuf::from(self.path)));
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let (service, bucket) = match scheme {
            "s3" => (Service::S3, name),
            "gs" => (Service::Google, name),
            "az" => self.parse_azure(name)?,
            _ => {
                return Err(self.refuse(
                    "path must be a folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                     az://CONTAINER@ACCOUNT/PREFIX",
                ));
            }
        };
        if bucket.is_empty() {
            return Err(self.refuse("path names no bucket; write s3://BUCKET/PREFIX"));
        }
        let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
        Ok(Location::Bucket { service, bucket, prefix })
    }

    /// The access key and its secret, with references resolved.
    pub(in crate::sinks) fn credentials(&self) -> Result<Option<(String, String)>> {
        let (Some(access), Some(secret)) = (self.access_key, self.secret_key) else {
            return Ok(None);
        };
        Ok(Some((resolve(&access.0)?, resolve(&secret.0)?)))
    }

    /// The secret of a service that needs no other key, with references resolved.
    pub(super) fn secret(&self) -> Result<Option<String>> {
        self.secret_key.map(|secret| resolve(&secret.0)).transpose()
    }

    /// What errors call the settings.
    pub(super) fn section(&self) -> String {
        format!("[[sink]] of kind \"{}\"", self.kind)
    }

    pub(in crate::sinks) fn refuse(&self, why: &str) -> Error {
        Error::new(ErrorKind::Config, format!("{}: {why}", self.section()))
    }

    /// Parses `CONTAINER@ACCOUNT`, or `CONTAINER@HOST` as shown by Azure.
    fn parse_azure<'n>(&self, name: &'n str) -> Result<(Service, &'n str)> {
        let (container, host) = name.split_once('@').unwrap_or((name, ""));
        let known = AZURE_HOSTS.iter().find_map(|end| host.strip_suffix(end));
        let account = known.unwrap_or(host);
        if account.is_empty() || !account.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(self.refuse(
                "path names no storage account; write az://CONTAINER@ACCOUNT/PREFIX, and set \
                 `endpoint` if the account is not at blob.core.windows.net",
            ));
        }
        Ok((Service::Azure { account: account.to_owned() }, container))
    }
}
