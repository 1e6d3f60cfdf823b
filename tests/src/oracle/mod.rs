//! Oracles: they judge subscribers, sinks and checkpoints by what the sources are known to have
//! made. None of them reads a log of Tidegate's.

mod bank;
mod generated;
mod items;
mod memory;
mod sinks;
mod watch;

pub use bank::{ACCOUNTS, Account, Ledger, Teller, Totals};
pub use generated::Generated;
pub use items::{Items, Scribe, Versions};
pub use memory::Memory;
pub use sinks::{
    JsonChange, accounts_in, generated_in_lake, items_in, jsonl, table, table_checkpoints, topic,
};
pub use watch::{Checkpoints, ClusterView, Watch};
