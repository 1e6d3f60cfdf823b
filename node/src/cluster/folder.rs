//! Proves that other nodes see the same folder as this one, by a marker that they must find there.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use tidegate_connectors::error::{Error, Result};
use tidegate_connectors::kit::explain_io;
use tidegate_proto::v1::FindMarkerRequest;
use tokio::time::timeout;

use crate::cluster::Control;

const ANSWER_WAIT: Duration = Duration::from_secs(3);

/// The names of the nodes that are not known to share a folder.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    /// They see another folder, or none.
    pub(crate) blind: Vec<String>,
    /// They did not answer.
    pub(crate) silent: Vec<String>,
}

/// Asks all other nodes. Creates the folder if there are any.
pub(crate) async fn strangers(control: &Control, folder: &Path) -> Result<Strangers> {
    let others: Vec<_> = control.read(|state| {
        let others = state.nodes().filter(|node| node.id != control.node().0);
        others.map(|node| (node.name.clone(), node.address.clone())).collect()
    });
    let mut found = Strangers::default();
    if others.is_empty() {
        return Ok(found);
    }
    let marker = rand::random();
    let file = marker_in(folder, marker);
    let written = async {
        tokio::fs::create_dir_all(folder).await?;
        tokio::fs::File::create(&file).await?.sync_all().await
    };
    written.await.map_err(|error| {
        let (kind, advice) = explain_io(error.kind());
        Error::new(kind, format!("write to {}{advice}", folder.display())).because(error)
    })?;
    let cluster_id = control.identity().cluster_id.clone();
    let request = FindMarkerRequest { cluster_id, folder: folder.display().to_string(), marker };
    let answers =
        join_all(others.iter().map(|(_, address)| ask(control, address, request.clone())));
    let answers = answers.await;
    // One that is left does no harm.
    drop(tokio::fs::remove_file(&file).await);
    for ((name, _), answer) in others.into_iter().zip(answers) {
        match answer {
            Some(true) => {}
            Some(false) => found.blind.push(name),
            None => found.silent.push(name),
        }
    }
    Ok(found)
}

async fn ask(control: &Control, address: &str, request: FindMarkerRequest) -> Option<bool> {
    let mut client = control.peers().raft(address).ok()?;
    Some(timeout(ANSWER_WAIT, client.find_marker(request)).await.ok()?.ok()?.into_inner().found)
}

/// Answers another node.
pub(super) async fn finds(request: &FindMarkerRequest) -> bool {
    let file = marker_in(Path::new(&request.folder), request.marker);
    tokio::fs::try_exists(file).await.unwrap_or(false)
}

fn marker_in(folder: &Path, marker: u64) -> PathBuf {
    folder.join(format!(".tidegate-marker-{marker:016x}"))
}

impl Strangers {
    /// What is wrong with the blind ones; `None` if there are none.
    pub(crate) fn complaint(&self, folder: &Path) -> Option<String> {
        (!self.blind.is_empty()).then(|| {
            format!(
                "{} is another folder on {} than on this node, and any node may have to write it. \
                 Mount one file system there on all nodes, or use a bucket",
                folder.display(),
                self.blind.join(", ")
            )
        })
    }
}
