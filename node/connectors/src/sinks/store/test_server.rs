//! moto's S3 server, which `deploy/install-deps.sh` installs below the home folder, with a bucket `lake`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::ports::free_port;

/// How often to try to reach a starting server, and the time in between.
const TRIES_MAX: u32 = 150;
const WAIT: Duration = Duration::from_millis(100);

pub(in crate::sinks) struct Moto {
    pub(in crate::sinks) address: SocketAddr,
    _server: Child,
}

impl Moto {
    /// Starts a server and creates the bucket.
    pub(in crate::sinks) async fn start() -> Self {
        Self::run(include_str!("../../../../../tests/src/moto.py")).await
    }

    /// Like [`start`](Self::start), but first runs some Python, which changes moto's behavior.
    pub(in crate::sinks) async fn start_after(prelude: &str) -> Self {
        Self::run(&format!("{prelude}\nfrom moto.server import main\nmain()")).await
    }

    async fn run(program: &str) -> Self {
        // The binary does the same on startup. Repeating it is refused, which does no harm.
        drop(rustls::crypto::ring::default_provider().install_default());
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let port = address.port().to_string();
        let server = Command::new(python())
            .args(["-c", program, "-p", &port])
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        for _ in 0..TRIES_MAX {
            if let Ok(mut stream) = TcpStream::connect(address).await {
                let request = "PUT /lake HTTP/1.0\r\nHost: s3\r\nContent-Length: 0\r\n\r\n";
                stream.write_all(request.as_bytes()).await.unwrap();
                let mut answer = String::new();
                stream.read_to_string(&mut answer).await.unwrap();
                assert!(answer.contains(" 200 "), "{answer}");
                return Self { address, _server: server };
            }
            tokio::time::sleep(WAIT).await;
        }
        panic!("moto does not start; run deploy/install-deps.sh");
    }
}

/// The Python environment of the install script.
pub(in crate::sinks) fn python() -> PathBuf {
    Path::new(&std::env::var_os("HOME").unwrap()).join(".cache/tidegate/py/bin/python")
}
