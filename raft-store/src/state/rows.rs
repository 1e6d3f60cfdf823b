//! The tables as rows on disk and in snapshots.

use prost::{DecodeError, Message};

use super::State;
use crate::codec::damaged;
use crate::error::StoreError;
use crate::keys::{Key, Row};

/// What has changed since the last [`State::take_changes`].
pub(crate) struct Changes {
    /// Rows to write; `None` deletes the row.
    pub rows: Vec<(Row, Option<Vec<u8>>)>,
    /// More than checkpoints changed.
    pub topology_changed: bool,
}

impl State {
    /// What has changed since the last call.
    pub(crate) fn take_changes(&mut self) -> Changes {
        let dirty = std::mem::take(&mut self.dirty);
        let rows = dirty.into_iter().map(|row| (row, self.encode(row))).collect();
        Changes { rows, topology_changed: std::mem::take(&mut self.topology_changed) }
    }

    /// All rows, in the order of their keys.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (Row, Vec<u8>)> + '_ {
        let cluster = self.cluster.iter().map(|_| Row::Cluster);
        let nodes = self.nodes.keys().map(|id| Row::Node(*id));
        let exports = self.exports.keys().map(|id| Row::Export(*id));
        let shards = self.shards.keys().map(|id| Row::Shard(*id));
        let gaps = self.gaps.keys().map(|(shard, number)| Row::Gap(*shard, *number));
        let grants = self.grants.keys().map(|id| Row::Grant(*id));
        let audit = self.audit.keys().map(|number| Row::Audit(*number));
        let schemas = self.schemas.keys().map(|(export, number)| Row::Schema(*export, *number));
        let all = cluster.chain(nodes).chain(exports).chain(shards).chain(gaps).chain(grants);
        let windows = self.windows.keys().map(|(export, number)| Row::Window(*export, *number));
        let letters = self.letters.keys().map(|(shard, number)| Row::Letter(*shard, *number));
        let subscriptions =
            self.subscriptions.keys().map(|(export, id)| Row::Subscription(*export, *id));
        let erasures = self.erasures.keys().map(|(export, number)| Row::Erasure(*export, *number));
        all.chain(audit)
            .chain(schemas)
            .chain(windows)
            .chain(letters)
            .chain(subscriptions)
            .chain(erasures)
            .filter_map(|row| self.encode(row).map(|body| (row, body)))
    }

    /// Loads a row from disk. Byte fields are copied.
    pub(crate) fn load(&mut self, row: Row, body: &[u8]) -> Result<(), StoreError> {
        let read = self.decode(row, body);
        read.map_err(|error| damaged(Key::Row(row), &error.to_string()))
    }

    fn encode(&self, row: Row) -> Option<Vec<u8>> {
        match row {
            Row::Cluster => self.cluster.as_ref().map(Message::encode_to_vec),
            Row::Node(id) => self.nodes.get(&id).map(Message::encode_to_vec),
            Row::Export(id) => self.exports.get(&id).map(Message::encode_to_vec),
            Row::Shard(id) => self.shards.get(&id).map(Message::encode_to_vec),
            Row::Gap(id, number) => self.gaps.get(&(id, number)).map(Message::encode_to_vec),
            Row::Letter(id, number) => self.letters.get(&(id, number)).map(Message::encode_to_vec),
            Row::Subscription(export, id) => {
                self.subscriptions.get(&(export, id)).map(Message::encode_to_vec)
            }
            Row::Erasure(id, number) => {
                self.erasures.get(&(id, number)).map(Message::encode_to_vec)
            }
            Row::Grant(id) => self.grants.get(&id).map(Message::encode_to_vec),
            Row::Audit(number) => self.audit.get(&number).map(Message::encode_to_vec),
            Row::Schema(id, number) => self.schemas.get(&(id, number)).map(Message::encode_to_vec),
            Row::Window(id, number) => self.windows.get(&(id, number)).map(Message::encode_to_vec),
        }
    }

    fn decode(&mut self, row: Row, body: &[u8]) -> Result<(), DecodeError> {
        match row {
            Row::Cluster => self.cluster = Some(Message::decode(body)?),
            Row::Node(id) => drop(self.nodes.insert(id, Message::decode(body)?)),
            Row::Export(id) => drop(self.exports.insert(id, Message::decode(body)?)),
            Row::Shard(id) => drop(self.shards.insert(id, Message::decode(body)?)),
            Row::Gap(id, number) => drop(self.gaps.insert((id, number), Message::decode(body)?)),
            Row::Letter(id, number) => {
                self.letters.insert((id, number), Message::decode(body)?);
            }
            Row::Subscription(export, id) => {
                self.subscriptions.insert((export, id), Message::decode(body)?);
            }
            Row::Erasure(id, number) => {
                self.erasures.insert((id, number), Message::decode(body)?);
            }
            Row::Grant(id) => drop(self.grants.insert(id, Message::decode(body)?)),
            Row::Audit(number) => drop(self.audit.insert(number, Message::decode(body)?)),
            Row::Window(id, number) => {
                self.windows.insert((id, number), Message::decode(body)?);
            }
            Row::Schema(id, number) => {
                self.schemas.insert((id, number), Message::decode(body)?);
            }
        }
        Ok(())
    }
}
