//! Servers with a bucket `lake`, which `deploy/install-deps.sh` installs below the home folder.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::ports::free_port;

/// How often to try to reach a starting server, and the time in between.
const TRIES_MAX: u32 = 600;
const WAIT: Duration = Duration::from_millis(100);
const MOTO: &str = include_str!("../../../../../tests/src/moto.py");
const AZURITE: &str = "servers/azurite=3.35.0/node_modules/azurite/dist/src/blob/main.js";

/// Google's XML API is that of S3, with another header for conditional writes.
const AS_GOOGLE: &str = "
from moto.moto_server.werkzeug_app import DomainDispatcherApplication as Server
serve = Server.__call__
def as_google(self, request, respond):
    request['HTTP_AUTHORIZATION'] = 'AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request'
    request.pop('HTTP_IF_NONE_MATCH', None)
    if request.get('HTTP_X_GOOG_IF_GENERATION_MATCH') == '0':
        request['HTTP_IF_NONE_MATCH'] = '*'
    return serve(self, request, respond)
Server.__call__ = as_google
";
const GOOGLE_KEY: &str =
    r#"{"private_key": "-", "private_key_id": "1", "client_email": "a@b", "disable_oauth": true}"#;

/// Of the storage account `acme`: "secret".
const AZURE_KEY: &str = "c2VjcmV0";
/// Takes the container's URL.
const CREATE_CONTAINER: &str = r#"
import base64, email.utils, hmac, sys, urllib.request
headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
lines = ["PUT", *[""] * 11, *map(":".join, headers.items()), "/acme/acme/lake", "restype:container"]
signature = base64.b64encode(hmac.digest(b"secret", "\n".join(lines).encode(), "sha256")).decode()
headers["Authorization"] = f"SharedKey acme:{signature}"
request = urllib.request.Request(sys.argv[1] + "?restype=container", headers=headers, method="PUT")
urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
"#;

/// moto's S3 server.
pub(in crate::sinks) struct Moto {
    pub(in crate::sinks) address: SocketAddr,
    server: Child,
}

/// The bucket of any service.
pub(in crate::sinks) struct Bucket {
    url: &'static str,
    /// The sink's settings beside `path`.
    settings: toml::Table,
    /// How many were handed out.
    prefixes: AtomicU32,
    _server: Child,
}

impl Moto {
    /// Starts a server and creates the bucket.
    pub(in crate::sinks) async fn start() -> Self {
        Self::run(MOTO).await
    }

    /// Like [`start`](Self::start), but first runs some Python, which changes moto's behavior.
    pub(in crate::sinks) async fn start_after(prelude: &str) -> Self {
        Self::run(&format!("{prelude}\nfrom moto.server import main\nmain()")).await
    }

    async fn run(program: &str) -> Self {
        let (address, server) = serve(Command::new(python()).args(["-c", program, "-p"])).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = "PUT /lake HTTP/1.0\r\nHost: s3\r\nContent-Length: 0\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(" 200 "), "{answer}");
        Self { address, server }
    }
}

impl Bucket {
    pub(in crate::sinks) async fn s3() -> Self {
        let Moto { address, server } = Moto::start().await;
        let mut bucket = Self::new("s3://lake", &format!("http://{address}"), "test", server);
        bucket.settings.insert("access-key".to_owned(), "test".into());
        bucket
    }

    /// A stand-in, made of moto: the emulator `fake-gcs-server` has no conditional writes in the XML API.
    pub(in crate::sinks) async fn google() -> Self {
        let Moto { address, server } = Moto::run(&format!("{AS_GOOGLE}{MOTO}")).await;
        Self::new("gs://lake", &format!("http://{address}"), GOOGLE_KEY, server)
    }

    /// Azurite, Microsoft's emulator.
    pub(in crate::sinks) async fn azure() -> Self {
        let mut azurite = Command::new("node");
        azurite.arg(cache().join(AZURITE)).env("AZURITE_ACCOUNTS", format!("acme:{AZURE_KEY}"));
        azurite.args(["--inMemoryPersistence", "--disableTelemetry", "--silent", "--blobPort"]);
        let (address, server) = serve(&mut azurite).await;
        let endpoint = format!("http://{address}/acme");
        let mut create = Command::new(python());
        create.args(["-c", CREATE_CONTAINER, &format!("{endpoint}/lake")]);
        assert!(create.status().await.unwrap().success());
        Self::new("az://lake@acme", &endpoint, AZURE_KEY, server)
    }

    fn new(url: &'static str, endpoint: &str, secret: &str, server: Child) -> Self {
        let settings = toml::toml! {
            endpoint = endpoint
            allow-http = true
            secret-key = secret
        };
        Self { url, settings, prefixes: AtomicU32::new(0), _server: server }
    }

    /// A sink's settings, each time with another prefix.
    pub(in crate::sinks) fn place(&self) -> toml::Table {
        let path = format!("{}/some/p{}", self.url, self.prefixes.fetch_add(1, Ordering::Relaxed));
        let mut settings = self.settings.clone();
        settings.insert("path".to_owned(), path.into());
        settings
    }
}

/// Adds a free port to `command`, and returns when the server listens on it.
async fn serve(command: &mut Command) -> (SocketAddr, Child) {
    // The binary does the same on startup. Repeating it is refused, which does no harm.
    drop(rustls::crypto::ring::default_provider().install_default());
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    command.arg(address.port().to_string()).stdout(Stdio::null()).stderr(Stdio::null());
    let server = command.kill_on_drop(true).spawn().unwrap();
    for _ in 0..TRIES_MAX {
        if TcpStream::connect(address).await.is_ok() {
            return (address, server);
        }
        tokio::time::sleep(WAIT).await;
    }
    panic!("the server of the bucket does not start; run deploy/install-deps.sh");
}

/// The Python environment of the install script.
pub(in crate::sinks) fn python() -> PathBuf {
    cache().join("py/bin/python")
}

fn cache() -> PathBuf {
    Path::new(&std::env::var_os("HOME").unwrap()).join(".cache/tidegate")
}
