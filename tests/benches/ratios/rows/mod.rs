//! One file per row, or per pair of rows that share their set-up.

pub(crate) mod checkpoints;
pub(crate) mod cost;
pub(crate) mod delta;
pub(crate) mod fanout;
pub(crate) mod feed;
pub(crate) mod kafka;
pub(crate) mod lag;
pub(crate) mod lake;
pub(crate) mod memory;
pub(crate) mod mongodb;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod schema;
pub(crate) mod shards;
pub(crate) mod size;
pub(crate) mod spool;
pub(crate) mod tls;
pub(crate) mod transforms;
pub(crate) mod verify;
pub(crate) mod windows;
