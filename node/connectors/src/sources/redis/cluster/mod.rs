//! Reads a whole cluster as one shard (`adr/0013`).
//!
//! ```text
//!   primary A ── stream ── gate ──┐                          ┌── computed changes ──┐
//!   primary B ── stream ── gate ──┼── in turn ── slot table ─┤                      ├── batch
//!   primary C ── stream ── gate ──┘                          └── keys read back ────┘
//! ```
//!
//! Each primary's stream is read like that of a single server, but only for the slots that are
//! assigned to it. Commands on a slot that is moving only cause their keys to be read back from the
//! primary that has them, so that no order between streams is needed.
//!
//! ```text
//!   slots             the slot of a key                              no I/O
//!   nodes, plan       members, and who replaces whom                 no I/O
//!   slot_table        the state of each slot                         no I/O
//!   position          the positions of all streams                   no I/O
//!   gate, slice       what one stream needs to know of the others
//!   stream            merges all streams
//! ```

mod check;
mod gate;
mod nodes;
mod plan;
mod position;
mod slice;
mod slot_table;
mod slots;
mod stream;

use std::sync::{Mutex, PoisonError};

use crate::error::{Error, ErrorKind, Result};
use crate::sources::redis::config::RedisConfig;
use crate::sources::redis::wire::Wire;

pub(super) use check::checks;
pub(super) use gate::Gate;
pub(super) use position::ClusterPosition;
pub(super) use slots::slot_of;
pub(super) use stream::{ClusterContext, ClusterStream};

use nodes::{Node, Role};

/// The last known addresses of a cluster's nodes. Those in the export file may all be gone.
#[derive(Debug, Default)]
pub(super) struct KnownNodes(Mutex<Vec<String>>);

/// The nodes of the cluster, according to the first one that answers and knows primaries with
/// slots.
async fn nodes(config: &RedisConfig, known_nodes: &KnownNodes) -> Result<Vec<Node>> {
    let mut addresses = config.addresses()?;
    addresses.extend(known_nodes.0.lock().unwrap_or_else(PoisonError::into_inner).clone());
    let mut why = None;
    for address in addresses {
        let asked = async {
            let mut wire = Wire::connect(&config.at(&address)).await?;
            gate::ask_nodes(&mut wire).await
        };
        match asked.await {
            Ok(nodes) if nodes.iter().any(|node| !node.slots.is_empty()) => {
                let addresses = nodes.iter().map(|node| node.address.clone()).collect();
                *known_nodes.0.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
                return Ok(nodes);
            }
            Ok(_) => {
                let wrong = format!("redis at {address}: it is in no cluster that has slots");
                why = Some(Error::new(ErrorKind::Unavailable, wrong));
            }
            Err(error) => why = Some(error),
        }
    }
    Err(why.unwrap_or_else(|| Error::new(ErrorKind::Config, "[source]: endpoint names no server")))
}

/// The settings for each primary, with those of `keys` that are in its slots.
pub(super) async fn primaries(
    config: &RedisConfig,
    known_nodes: &KnownNodes,
    keys: Option<&[Vec<u8>]>,
) -> Result<Vec<(RedisConfig, Option<Vec<Vec<u8>>>)>> {
    let primaries =
        nodes(config, known_nodes).await?.into_iter().filter(|it| it.role == Role::Primary);
    let own = |node: &Node, keys: &[Vec<u8>]| {
        keys.iter().filter(|it| node.slots.contains(slot_of(it))).cloned().collect()
    };
    Ok(primaries
        .map(|node| (config.at(&node.address), keys.map(|keys| own(&node, keys))))
        .collect())
}

/// `NODE=OFFSET` of each primary that has slots, separated by semicolons.
pub(super) async fn offsets(config: &RedisConfig, known_nodes: &KnownNodes) -> Result<String> {
    let mut offsets = Vec::new();
    for node in nodes(config, known_nodes).await? {
        if node.role != Role::Replica && !node.slots.is_empty() {
            let offset = super::check::describe(&config.at(&node.address)).await?.offset;
            offsets.push(format!("{}={offset}", node.id));
        }
    }
    Ok(offsets.join(";"))
}

/// The slots of the node at the end of `wire`; `None` while it imports or exports any.
pub(super) async fn settled_slots(wire: &mut Wire) -> Result<Option<String>> {
    let own = gate::ask_nodes(wire).await?.into_iter().find(|node| node.asked);
    Ok(own.filter(|node| node.moving.is_empty()).map(|node| node.slots.to_string()))
}

/// The number of keys of all primaries.
pub(super) async fn count_keys(config: &RedisConfig, known_nodes: &KnownNodes) -> Result<u64> {
    let mut keys = 0;
    for node in nodes(config, known_nodes).await?.iter().filter(|node| node.role == Role::Primary) {
        keys += super::check::describe(&config.at(&node.address)).await?.keys;
    }
    Ok(keys)
}
