//! The node's identity, which lasts as long as its data folder.

use std::io::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::NodeId;
use tidegate_proto::v1::JoinResponse;

const FILE: &str = "identity.json";

/// The cluster that a data folder belongs to, and the node's id in it.
///
/// Written once, before the node first votes. A folder without it belongs to a new
/// node. Never copy a folder: that would make a second node with the same id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Generated when the cluster was created.
    pub cluster_id: String,
    node: u64,
    /// The cluster was encrypted when the node became a member: it speaks plain text with nobody,
    /// even before it knows the replicated state.
    #[serde(default)]
    pub encrypted: bool,
    /// The addresses of the other nodes when this one joined.
    #[serde(default)]
    first_peers: Vec<String>,
}

impl Identity {
    /// The identity of `node` in `cluster_id`.
    #[must_use]
    pub fn new(cluster_id: String, node: NodeId) -> Self {
        Self { cluster_id, node: node.0, encrypted: false, first_peers: Vec::new() }
    }

    /// The identity of a node that was admitted with this answer.
    pub(super) fn admitted(answer: JoinResponse) -> Self {
        let JoinResponse { cluster_id, node, encrypted, peers } = answer;
        Self { cluster_id, node, encrypted, first_peers: peers }
    }

    /// Whom the node can ask until it has received the replicated state.
    pub(super) fn first_peers(&self) -> &[String] {
        &self.first_peers
    }

    /// Sets [`Identity::encrypted`].
    #[must_use]
    pub fn encrypted(self, encrypted: bool) -> Self {
        Self { encrypted, ..self }
    }

    /// This node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    /// Reads the identity in a data folder; `None` if the folder is new.
    pub fn load(data: &Path) -> Result<Option<Self>> {
        let path = data.join(FILE);
        let file = path.display();
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(Error::new(ErrorKind::Config, format!("read {file}")).because(error));
            }
        };
        serde_json::from_slice(&text).map(Some).map_err(|error| {
            let why = format!(
                "{file} is damaged; empty its folder and let the node join again under another name"
            );
            Error::new(ErrorKind::Corrupt, why).because(error)
        })
    }

    /// Writes the identity so that it survives a power failure.
    pub fn save(&self, data: &Path) -> Result<()> {
        let text = serde_json::to_vec_pretty(self).map_err(|error| {
            Error::new(ErrorKind::Corrupt, "encode the identity").because(error)
        })?;
        write_atomically(&data.join(FILE), &text)
    }
}

/// Replaces a small file. After a power failure, it has either all of the new content or
/// all of the old.
pub(super) fn write_atomically(path: &Path, text: &[u8]) -> Result<()> {
    let fail = |error: std::io::Error| {
        Error::new(ErrorKind::Config, format!("write {}", path.display())).because(error)
    };
    let temporary = path.with_extension("new");
    let mut file = std::fs::File::create(&temporary).map_err(fail)?;
    file.write_all(text).and_then(|()| file.sync_all()).map_err(fail)?;
    std::fs::rename(&temporary, path).map_err(fail)?;
    let folder = path.parent().unwrap_or(path);
    std::fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(fail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_is_saved_and_a_damaged_one_is_an_error() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(Identity::load(data.path()).unwrap(), None);
        let identity = Identity::new("c1".to_owned(), NodeId(7));
        identity.save(data.path()).unwrap();
        assert_eq!(Identity::load(data.path()).unwrap(), Some(identity));
        std::fs::write(data.path().join(FILE), "{").unwrap();
        let error = Identity::load(data.path()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt);
    }
}
