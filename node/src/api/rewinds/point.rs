//! Finds where a rewind begins in each shard.

use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::Wanted;
use tidegate_proto::v1::{Export, Shard, ShardId};
use tidegate_raft_store::State;
use tonic::Status;

use crate::api::admin::names;
use crate::clock;
use crate::config;
use crate::log::exchange::Exchange;

const TEXT_BYTES_MAX: usize = 300;
const FORMS: &str = "write a duration such as 90m, a time such as \"2027-03-24 09:00\" in UTC, \
                     window:NUMBER, SHARD:SEQUENCE, or earliest";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Point {
    Earliest,
    /// The first change that was captured then or later, in milliseconds since 1970.
    Time(i64),
    /// By the index of a shard, the sequence after which it begins; after 0 in further shards.
    After(Vec<u64>),
}

pub(super) struct Found {
    pub(super) after: u64,
    /// See `RewindStatus.clipped`.
    pub(super) oldest_ms: Option<i64>,
}

impl Point {
    pub(super) fn parse(state: &State, export: &Export, text: &str) -> Result<Self, Status> {
        let (text, now_ms) = (text.trim(), clock::now_ms());
        let unknown = || Status::invalid_argument(format!("--to names no point; {FORMS}"));
        let lower = Some(text.to_lowercase())
            .filter(|it| it.len() <= TEXT_BYTES_MAX)
            .ok_or_else(unknown)?;
        if lower == "earliest" {
            return Ok(Self::Earliest);
        }
        if let Some(ms) =
            config::milliseconds(lower.trim_start_matches('-').trim_end_matches("ago"))
        {
            return Ok(Self::Time(now_ms.saturating_sub_unsigned(ms)));
        }
        if let Ok(Wanted::Time(ms)) = text.parse() {
            let future = || {
                Status::invalid_argument(
                    "that time is still to come; without an offset, it is in UTC",
                )
            };
            return (ms <= now_ms).then_some(Self::Time(ms)).ok_or_else(future);
        }
        let (name, number) = text.rsplit_once(':').ok_or_else(unknown)?;
        let number = number.trim().parse::<u64>().ok().filter(|it| *it > 0).ok_or_else(unknown)?;
        if name.eq_ignore_ascii_case("window") {
            let window = state.window(export.id, number).ok_or_else(|| {
                Status::not_found(format!(
                    "there is no window {number}; see `tidegate window list {}`",
                    export.name
                ))
            })?;
            return Ok(Self::After(window.shards.iter().map(|it| it.after).collect()));
        }
        let shard = names::shard(state, export, name)?;
        if number > shard.last_captured() {
            let why = format!("shard {name} ends at sequence {}", shard.last_captured());
            return Err(Status::invalid_argument(why));
        }
        let after = |it: &Shard| if it.id == shard.id { number - 1 } else { it.last_captured() };
        Ok(Self::After(state.shards_of(export.id).map(after).collect()))
    }

    /// `kept` is how long the export retains changes. Fails if the spool is known to lack some of those asked
    /// for.
    pub(super) async fn find(
        &self,
        exchange: &Exchange,
        shard: &Shard,
        kept: Duration,
    ) -> Result<Found> {
        let (id, upto, name) = (shard.id.unwrap_or_default(), shard.last_captured(), shard.name());
        let is_before = match self {
            Self::Earliest => shard.has_ended(),
            Self::Time(ms) => shard.has_ended() && shard.captured.iter().all(|it| it.at_ms < *ms),
            Self::After(all) => all.get(id.index as usize) >= Some(&upto),
        };
        if is_before || upto == 0 {
            return Ok(Found { after: upto, oldest_ms: None });
        }
        let dropped = exchange.dropped(id).await?.min(upto);
        let after = match self {
            Self::Earliest => dropped,
            Self::Time(ms) => search(exchange, id, dropped..upto, *ms).await?,
            Self::After(all) => all.get(id.index as usize).copied().unwrap_or(0),
        };
        let (is_clipped, is_old) = match self {
            Self::Time(ms) => (
                dropped > 0 && after == dropped,
                u128::from(clock::now_ms().abs_diff(*ms)) > kept.as_millis(),
            ),
            Self::Earliest | Self::After(_) => (false, false),
        };
        if after < dropped || (is_clipped && is_old) {
            return Err(refused(format!(
                "the spool of shard {name} no longer goes back that far; `--to earliest` takes what it has, \
                 and `tidegate snapshot start` writes all rows again"
            )));
        }
        if shard.has_ended() && after < upto {
            return Err(refused(format!(
                "shard {name} was split since, and a rewind goes back to a split at most; use `--to earliest`"
            )));
        }
        let oldest_ms = match (is_clipped, after < upto) {
            (false, _) => None,
            (true, false) => Some(0),
            (true, true) => Some(captured_ms(exchange, id, after + 1).await?.0),
        };
        Ok(Found { after, oldest_ms })
    }
}

/// The last sequence in `range` that was captured before `ms`.
async fn search(
    exchange: &Exchange,
    id: ShardId,
    mut range: std::ops::Range<u64>,
    ms: i64,
) -> Result<u64> {
    while !range.is_empty() {
        let middle = range.start + (range.end - range.start).div_ceil(2);
        match captured_ms(exchange, id, middle).await? {
            (at_ms, _, last) if at_ms < ms => range.start = last.clamp(middle, range.end),
            (_, first, _) => range.end = first.clamp(range.start + 1, middle) - 1,
        }
    }
    Ok(range.start)
}

/// Of the batch with this change; also its first and its last sequence.
async fn captured_ms(exchange: &Exchange, id: ShardId, at: u64) -> Result<(i64, u64, u64)> {
    let frame = exchange.frame_at(id, at).await?;
    Ok((frame.decode()?.captured_ms, frame.first().0, frame.last().0))
}

fn refused(why: String) -> Error {
    Error::new(ErrorKind::Config, why)
}
