//! The certificates of a secured cluster, and how tests connect with them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tidegate_transport::{Connector, Files, Plain, Tls};
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

use crate::Outcome;

/// The certificate of this program's calls, by the address of the server.
static CALLERS: RwLock<BTreeMap<String, Caller>> = RwLock::new(BTreeMap::new());

/// The name of the client that tests call as.
const CLIENT: &str = "tests";

const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// See [`Certificates::keep_renewing`].
#[derive(Debug)]
pub struct Renewal(JoinHandle<()>);

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An authority and the certificates that it has issued, all made by `tidegate cert`.
#[derive(Clone, Debug)]
pub struct Certificates {
    folder: PathBuf,
    binary: PathBuf,
}

/// The certificate of an admin.
#[derive(Clone)]
struct Caller {
    folder: PathBuf,
    tls: Arc<Tls>,
}

impl Certificates {
    /// Creates an authority in `folder`, and the certificate of an admin.
    ///
    /// # Panics
    ///
    /// If the CLI fails.
    #[must_use]
    pub fn create(folder: PathBuf, binary: PathBuf) -> Self {
        let created = Self { folder, binary };
        created.cert(&["create-ca"]);
        created.cert(&["create-client", CLIENT, "--role", "admin"]);
        created
    }

    /// Calls of this program to `address` show the admin's certificate from now on. A process gives no
    /// address to a second cluster.
    ///
    /// # Panics
    ///
    /// If its files are gone.
    pub fn use_for(&self, address: &str) {
        let folder = self.folder.join(CLIENT);
        let mut callers = CALLERS.write().unwrap_or_else(PoisonError::into_inner);
        callers.entry(address.to_owned()).or_insert_with(|| {
            let tls = Tls::open(Files::at(&folder).expect("the files are there"));
            Caller { tls: Arc::new(tls.expect("the certificate is valid")), folder }
        });
    }

    /// The folder with the certificate of a node, which is created when first asked for.
    ///
    /// # Panics
    ///
    /// If the CLI fails.
    #[must_use]
    pub fn node(&self, name: &str, host: &str) -> PathBuf {
        let folder = self.folder.join(name);
        if !folder.exists() {
            self.cert(&["create-node", name, host]);
        }
        folder
    }

    /// Creates the certificate of a client, and returns its folder.
    ///
    /// # Panics
    ///
    /// If the CLI fails.
    #[must_use]
    pub fn client(&self, name: &str, flags: &[&str]) -> PathBuf {
        self.cert(&[&["create-client", name], flags].concat());
        self.folder.join(name)
    }

    /// Runs `tidegate cert`.
    ///
    /// # Panics
    ///
    /// If it fails.
    pub fn cert(&self, arguments: &[&str]) {
        let mut command = Command::new(&self.binary);
        command.arg("cert").args(arguments).arg("--dir").arg(&self.folder);
        let output = command.output().expect("tidegate is built");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Renews all certificates every ten seconds, until the result is dropped.
    #[must_use]
    pub fn keep_renewing(self) -> Renewal {
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(RENEWAL_INTERVAL).await;
                let own = self.clone();
                let renewed = tokio::task::spawn_blocking(move || own.cert(&["renew", "--all"]));
                renewed.await.expect("certificates can be renewed");
            }
        });
        Renewal(task)
    }

    /// The folder with the authority.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

/// The environment in which the CLI calls `endpoints` with a certificate; empty unless their cluster is
/// secured.
#[must_use]
pub fn environment(endpoints: &str) -> Option<(&'static str, PathBuf)> {
    let mut addresses = endpoints.split(',').filter_map(|endpoint| endpoint.rsplit('/').next());
    addresses.find_map(caller).map(|caller| ("TIDEGATE_TLS", caller.folder))
}

fn caller(address: &str) -> Option<Caller> {
    CALLERS.read().unwrap_or_else(PoisonError::into_inner).get(address).cloned()
}

/// Connects to a node when first used: encrypted if there is a certificate and the node accepts
/// that.
///
/// # Errors
///
/// If `address` is not host:port.
pub fn channel(address: &str, set: impl FnOnce(Endpoint) -> Endpoint) -> Outcome<Channel> {
    let endpoint = set(Endpoint::from_shared(format!("http://{address}"))?);
    let tls = caller(address).map(|caller| caller.tls);
    let connector = Connector::new(tls, Plain::While(Arc::new(|| true)));
    Ok(endpoint.connect_with_connector_lazy(connector))
}
