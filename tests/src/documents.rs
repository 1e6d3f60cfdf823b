//! The embedded document store in a process of its own: a source that outlives every node of a
//! test.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use tidegate_proto::v1::documents_client::DocumentsClient;
use tidegate_proto::v1::{DocumentWrite, WriteRequest, WriteResponse, document_write};
use tokio::process::Child;
use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::{binaries, cli};
use crate::setup::Setup;

/// Connection attempts, 100 ms apart.
const TRIES: usize = 300;
/// Larger than what the store accepts, so that it is the store that refuses what is too large.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// An empty store on a free port. Dropping it kills it.
#[derive(Debug)]
pub struct Documents {
    endpoint: String,
    client: DocumentsClient<Channel>,
    server: Child,
    _folder: tempfile::TempDir,
}

impl Documents {
    /// Starts a store and waits until it answers.
    ///
    /// # Panics
    ///
    /// If the binary is not built, or the port does not open within half a minute.
    pub async fn start() -> Self {
        Self::start_with(&binaries(), &Setup::on_loopback()).await
    }

    /// Like [`Documents::start`], with the binaries from a folder and this setup.
    ///
    /// # Panics
    ///
    /// See [`Documents::start`].
    pub async fn start_with(binaries: &Path, setup: &Setup) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let address = &setup.address;
        let server = setup
            .command(&binaries.join("tidegated"))
            .args(["documents", "--listen", address, "--data"])
            .arg(folder.path())
            .args(&setup.flags)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("tidegated is built: cargo build --workspace --bins");
        let endpoint = format!("http://{address}");
        for _ in 0..TRIES {
            if let Ok(client) = DocumentsClient::connect(endpoint.clone()).await {
                let client = client
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX);
                return Self { endpoint, client, server, _folder: folder };
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("the document store did not open {address} within half a minute");
    }

    /// Kills the store. Its documents are gone.
    pub async fn kill(mut self) {
        drop(self.server.kill().await);
    }

    /// The id of its process; 0 once that has ended.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.server.id().unwrap_or(0)
    }

    /// The `endpoint` of a `[source]` table.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Writes documents to a collection, each a key and a JSON text.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn write(
        &self,
        collection: &str,
        documents: impl IntoIterator<Item = (String, String)>,
    ) -> Result<WriteResponse, Status> {
        let put = |(key, json): (String, String)| (key, document_write::Kind::Json(json.into()));
        self.send(collection, documents.into_iter().map(put).collect()).await
    }

    /// Deletes documents of a collection.
    ///
    /// # Errors
    ///
    /// The store's error.
    pub async fn delete(
        &self,
        collection: &str,
        keys: impl IntoIterator<Item = String>,
    ) -> Result<(), Status> {
        let deletes: Vec<_> =
            keys.into_iter().map(|key| (key, document_write::Kind::Delete(true))).collect();
        if deletes.is_empty() { Ok(()) } else { self.send(collection, deletes).await.map(drop) }
    }

    async fn send(
        &self,
        collection: &str,
        writes: Vec<(String, document_write::Kind)>,
    ) -> Result<WriteResponse, Status> {
        let write = |(key, kind)| DocumentWrite {
            collection: collection.to_owned(),
            key,
            kind: Some(kind),
            if_revision: None,
        };
        let writes = writes.into_iter().map(write).collect();
        let answer = self.client.clone().write(WriteRequest { writes }).await;
        answer.map(tonic::Response::into_inner)
    }

    /// Runs the CLI against the store, with the file `input` as standard input.
    ///
    /// # Panics
    ///
    /// If the file or the binary is missing.
    #[must_use]
    pub fn cli(&self, arguments: &[&str], input: &Path) -> Output {
        let input = std::fs::File::open(input).expect("the input can be opened");
        cli(&self.endpoint, arguments, input)
    }
}
