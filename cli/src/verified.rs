//! How far the sinks of an export are verified.

use std::collections::BTreeMap;

use serde::Serialize;
use tidegate_proto::v1::{Export, Shard};

use crate::table::Rows;
use crate::time;

/// Of one sink.
#[derive(Debug, Serialize)]
pub(crate) struct VerifiedView {
    sink: String,
    /// The earliest of its shards; 0 for never.
    through_ms: i64,
    shards: BTreeMap<String, i64>,
}

impl VerifiedView {
    /// One for each sink; none before the first verification.
    pub(crate) fn all(export: &Export, shards: &[Shard]) -> Vec<Self> {
        let sinks = export.sinks.iter().filter(|_| export.verification.is_some()).map(|sink| {
            let each = export.verified_through(&sink.name, shards);
            let shards: BTreeMap<_, _> = each.map(|(name, ms)| (name.to_owned(), ms)).collect();
            let through_ms = shards.values().copied().min().unwrap_or(0);
            Self { sink: sink.name.clone(), through_ms, shards }
        });
        sinks.collect()
    }

    /// A row for each sink, and for each of its shards if they differ; empty without any.
    pub(crate) fn table(all: &[Self]) -> String {
        let mut rows = Rows::new(&["SINK", "SHARD", "VERIFIED THROUGH"]);
        let time =
            |ms| if ms == 0 { "never".to_owned() } else { format!("{} UTC", time::moment(ms)) };
        for Self { sink, through_ms, shards } in all {
            match shards.values().all(|ms| ms == through_ms) {
                true => rows.row([sink.clone(), "all".to_owned(), time(*through_ms)]),
                false => shards
                    .iter()
                    .for_each(|(it, ms)| rows.row([sink.clone(), it.clone(), time(*ms)])),
            }
        }
        rows.or("")
    }
}
