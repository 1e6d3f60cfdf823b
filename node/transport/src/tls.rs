//! What a program's files contain now, as settings for connections.

use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::certificate::{Certificate, Role};
use crate::error::{Error, Result};
use crate::files::{Files, OwnFiles};
use crate::pem::{self, CERTIFICATE, armored};

/// Which protocol a listener speaks within TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2, for gRPC.
    Grpc,
    /// HTTP/1.1.
    Http,
}

/// A program's certificates and key.
///
/// Connections use what the files had at the last [`Tls::refresh`]; those that are open stay open.
#[derive(Debug)]
pub struct Tls {
    files: Files,
    current: RwLock<Arc<Current>>,
}

/// Settings made from one state of the files.
#[derive(Debug)]
struct Current {
    contents: Contents,
    client: Arc<ClientConfig>,
    server: Option<Server>,
    clients: TrustedClients,
    certificate: Option<Certificate>,
    ends: Option<SystemTime>,
}

#[derive(Debug)]
struct Server {
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    authorities: Vec<CertificateDer<'static>>,
    /// The certificate and its key.
    own: Option<(Vec<u8>, Vec<u8>)>,
}

/// Reads the certificates of clients whose handshake has succeeded.
#[derive(Clone, Debug)]
pub struct TrustedClients {
    /// Accepts what an authority of `tidegate cert` has signed; `None` if none is trusted.
    own: Option<Arc<dyn ClientCertVerifier>>,
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// If a file is missing or damaged, or the key does not belong to the certificate.
    pub fn open(files: Files) -> Result<Self> {
        let current = Current::new(&files, Contents::read(&files)?)?;
        Ok(Self { files, current: RwLock::new(Arc::new(current)) })
    }

    /// Reads the files again; returns whether they have changed. After an error, what they had
    /// before remains in use. To be called every few seconds.
    ///
    /// # Errors
    ///
    /// See [`Tls::open`]. While files are being replaced one by one, they do not fit together.
    pub fn refresh(&self) -> Result<bool> {
        let contents = Contents::read(&self.files)?;
        if self.current().contents == contents {
            return Ok(false);
        }
        let current = Arc::new(Current::new(&self.files, contents)?);
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = current;
        Ok(true)
    }

    /// Settings for a connection to a server.
    #[must_use]
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().client)
    }

    /// The authorities to trust, as PEM: for libraries that open connections themselves.
    #[must_use]
    pub fn authorities(&self) -> String {
        let current = self.current();
        let usable = current.contents.authorities.iter().filter(|it| is_usable(it));
        usable.map(|it| armored(CERTIFICATE, it)).collect()
    }

    /// Settings for a connection from a client, which may have a certificate; `None` without a
    /// certificate of our own, or a file with authorities.
    #[must_use]
    pub fn server(&self, protocol: Protocol) -> Option<Arc<ServerConfig>> {
        let current = self.current();
        let server = current.server.as_ref()?;
        Some(Arc::clone(match protocol {
            Protocol::Grpc => &server.grpc,
            Protocol::Http => &server.http,
        }))
    }

    /// What the program's own certificate says.
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        self.current().certificate.clone()
    }

    /// When the program's own certificate ends, or before it an authority that it depends on.
    #[must_use]
    pub fn ends(&self) -> Option<SystemTime> {
        self.current().ends
    }

    /// To read the certificates of clients.
    #[must_use]
    pub fn clients(&self) -> TrustedClients {
        self.current().clients.clone()
    }

    fn current(&self) -> Arc<Current> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl TrustedClients {
    /// What the certificate of a client says, and the role that it gives: only certificates of
    /// `tidegate cert` can name one. `chain` begins with the client's certificate.
    ///
    /// # Errors
    ///
    /// If the certificate is damaged.
    pub fn read(&self, chain: &[CertificateDer<'_>]) -> Result<(Certificate, Option<Role>)> {
        let first = chain.first().ok_or_else(|| Error::new("the client has no certificate"))?;
        let certificate = Certificate::read(first)?;
        let role = certificate.role.filter(|_| {
            let verify = |own: &Arc<dyn ClientCertVerifier>| {
                own.verify_client_cert(first, &chain[1..], UnixTime::now()).is_ok()
            };
            self.own.as_ref().is_some_and(verify)
        });
        Ok((certificate, role))
    }
}

impl Contents {
    fn read(files: &Files) -> Result<Self> {
        let own = files.own.as_ref();
        let own = own.map(|own| Ok((pem::read(&own.certificate)?, pem::read(&own.key)?)));
        let authorities = match &files.ca {
            Some(file) => pem::certificates(file, &pem::read(file)?)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        Ok(Self { authorities, own: own.transpose()? })
    }
}

impl Current {
    fn new(files: &Files, contents: Contents) -> Result<Self> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let roots = Arc::new(roots(files.ca.as_deref(), &contents.authorities)?);
        let key = match (&files.own, &contents.own) {
            (Some(files), Some((certificate, key))) => {
                Some(Arc::new(certified(&provider, files, certificate, key)?))
            }
            _ => None,
        };
        let certificate = key.as_ref().map(|key| Certificate::read(&key.cert[0])).transpose()?;
        let ends = key.as_ref().and_then(|key| first_end(&key.cert, &contents.authorities));
        // The authorities of a machine vouch for servers, not for our clients.
        let server = key.as_ref().filter(|_| files.ca.is_some());
        let server = server.map(|key| Server::new(&provider, &roots, key)).transpose()?;
        let client = client(&provider, roots, key)?;
        let clients = TrustedClients { own: own_authorities(&provider, &contents.authorities)? };
        Ok(Self { contents, client, server, clients, certificate, ends })
    }
}

impl Server {
    fn new(
        provider: &Arc<CryptoProvider>,
        roots: &Arc<RootCertStore>,
        key: &Arc<CertifiedKey>,
    ) -> Result<Self> {
        let clients = verifier(provider, Arc::clone(roots))?;
        let config = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::new("set up TLS").because(error))?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(Arc::clone(key))));
        let speaking = |protocol: &[u8]| {
            let mut config = config.clone();
            config.alpn_protocols = vec![protocol.to_vec()];
            Arc::new(config)
        };
        Ok(Self { grpc: speaking(b"h2"), http: speaking(b"http/1.1") })
    }
}

fn client(
    provider: &Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    key: Option<Arc<CertifiedKey>>,
) -> Result<Arc<ClientConfig>> {
    let config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::new("set up TLS").because(error))?
        .with_root_certificates(roots);
    let mut config = match key {
        Some(key) => {
            config.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(key)))
        }
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Large collections have certificates that rustls cannot use, so one that it can is enough. `file`
/// is `None` for those of the machine, which may have none at all.
fn roots(file: Option<&Path>, authorities: &[CertificateDer<'static>]) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    let (usable, _) = roots.add_parsable_certificates(authorities.iter().cloned());
    match file {
        Some(file) if usable == 0 => {
            let why = format!("{} has no certificate that is usable", file.display());
            Err(Error::new(why))
        }
        _ => Ok(roots),
    }
}

/// Collections keep authorities that are no longer used, so of `trusted` only the last to end counts.
fn first_end(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let end = |it: &CertificateDer<'_>| Certificate::read(it).ok().map(|it| it.ends);
    chain.iter().filter_map(end).chain(trusted.iter().filter_map(end).max()).min()
}

fn is_usable(authority: &CertificateDer<'static>) -> bool {
    RootCertStore::empty().add(authority.clone()).is_ok()
}

/// Accepts clients without a certificate, too: they may have a token.
fn verifier(
    provider: &Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
) -> Result<Arc<dyn ClientCertVerifier>> {
    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider))
        .allow_unauthenticated()
        .build()
        .map_err(|error| Error::new("set up the check of client certificates").because(error))
}

fn own_authorities(
    provider: &Arc<CryptoProvider>,
    authorities: &[CertificateDer<'static>],
) -> Result<Option<Arc<dyn ClientCertVerifier>>> {
    let mut own = RootCertStore::empty();
    for authority in authorities {
        if Certificate::read(authority).is_ok_and(|it| it.is_authority) {
            own.add_parsable_certificates([authority.clone()]);
        }
    }
    (!own.is_empty()).then(|| verifier(provider, Arc::new(own))).transpose()
}

/// A certificate with its key. People concatenate chains in any order, so the certificate that the
/// key belongs to is moved to the front.
fn certified(
    provider: &CryptoProvider,
    files: &OwnFiles,
    certificate: &[u8],
    key: &[u8],
) -> Result<CertifiedKey> {
    let mut chain = pem::certificates(&files.certificate, certificate)?;
    let key = pem::key(&files.key, key)?;
    let key = provider.key_provider.load_private_key(key).map_err(|error| {
        let why =
            format!("{}: the key is not usable; use ECDSA, Ed25519 or RSA", files.key.display());
        Error::new(why).because(error)
    })?;
    let belongs = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], Arc::clone(&key)).keys_match().is_ok()
    };
    let Some(at) = chain.iter().position(belongs) else {
        return Err(Error::new(format!(
            "{} does not belong to {}",
            files.key.display(),
            files.certificate.display()
        )));
    };
    chain[..=at].rotate_right(1);
    let certified = CertifiedKey::new(chain, key);
    let facts = Certificate::read(&certified.cert[0])?;
    #[expect(clippy::disallowed_methods, reason = "certificates end by this machine's clock")]
    let now = SystemTime::now();
    if facts.ends < now {
        return Err(Error::new(format!(
            "{} has expired; replace it: `tidegate cert renew` does so for certificates of \
             `tidegate cert`",
            files.certificate.display()
        )));
    }
    Ok(certified)
}
