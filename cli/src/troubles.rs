//! Stalled or failed shards and sinks, with remedies.

use std::time::Duration;

use serde::Serialize;
use tidegate_proto::v1::Trouble;

use crate::failure::{Failure, Result};
use crate::human;
use crate::time;

/// A shard, or a sink of one, that makes no progress although there is work to do.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct TroubleView {
    /// `EXPORT/INDEX`, both numbers.
    pub(crate) shard: String,
    /// `EXPORT/SHARD`, by name.
    pub(crate) place: String,
    /// Empty if it is the capture of the shard that is in trouble.
    pub(crate) sink: String,
    /// It has failed and waits for `tidegate export resume`; otherwise it has been stalled for
    /// `still_ms`.
    pub(crate) failed: bool,
    pub(crate) still_ms: u64,
    /// If not 0, the sink is neither, but has so many dead letters.
    pub(crate) parked: u64,
    pub(crate) reason: String,
    pub(crate) remedy: String,
}

impl From<&Trouble> for TroubleView {
    fn from(trouble: &Trouble) -> Self {
        let Trouble { place, sink, reason, remedy, .. } = trouble.clone();
        Self {
            shard: trouble.shard.unwrap_or_default().to_string(),
            place,
            sink,
            failed: trouble.failed,
            still_ms: trouble.still_ms,
            parked: trouble.parked,
            reason,
            remedy,
        }
    }
}

impl TroubleView {
    pub(crate) fn all(troubles: &[Trouble]) -> Vec<Self> {
        troubles.iter().map(Self::from).collect()
    }

    /// The name of the export.
    pub(crate) fn export(&self) -> &str {
        self.place.split_once('/').map_or(&self.place, |(export, _)| export)
    }

    /// Two lines: the trouble and its remedy.
    fn text(&self) -> String {
        let sink = match self.sink.as_str() {
            "" => String::new(),
            sink => format!(", sink {sink}"),
        };
        let what = match self.failed {
            true => "failed".to_owned(),
            false if self.parked > 0 => format!(
                "has {}",
                human::plural(usize::try_from(self.parked).unwrap_or(usize::MAX), "dead letter")
            ),
            false => {
                let stalled = Duration::from_millis(self.still_ms);
                format!("has been stalled for {}", time::duration(stalled))
            }
        };
        format!("{}{sink} {what}: {}\n  remedy: {}", self.place, self.reason, self.remedy)
    }
}

/// Lines to print below a table; empty if there is no trouble.
pub(crate) fn text(troubles: &[TroubleView]) -> String {
    troubles.iter().map(|it| format!("\n{}", it.text())).collect()
}

/// Fails if there is any trouble, with the number of troubles and the first of them.
pub(crate) fn verdict(troubles: &[TroubleView]) -> Result<()> {
    let Some(first) = troubles.first() else { return Ok(()) };
    let count = human::plural(troubles.len(), "shard or sink");
    Err(Failure::failed(format!("{count} in trouble; the first: {}", first.text())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_is_shown_with_its_remedy() {
        let still = Trouble {
            place: "orders/slots-00-15".to_owned(),
            sink: "lake".to_owned(),
            still_ms: 95_000,
            reason: "it lacks 7 changes".to_owned(),
            remedy: "look at the log".to_owned(),
            ..Trouble::default()
        };
        let views = TroubleView::all(&[still]);
        let wanted = "\norders/slots-00-15, sink lake has been stalled for 1 min 35 s: it lacks 7 \
                      changes\n  remedy: look at the log";
        assert_eq!((text(&views).as_str(), views[0].export()), (wanted, "orders"));
        assert!(verdict(&views).is_err() && verdict(&[]).is_ok() && text(&[]).is_empty());
    }
}
