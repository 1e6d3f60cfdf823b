//! The list of faults.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use rand::Rng as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use super::Fault;
use super::clock::WrongClock;
use super::commits::UnknownCommits;
use super::disk::{BadSync, Extent, FullDisk, PowerLoss, SyncFault};
use super::late::LateNode;
use super::member::{Loss, ReplacedNode};
use super::network::{FlappingLinks, Partition, Shape, SpoiledLinks};
use super::process::{Freeze, Kill, Target};
use super::sink::{BucketOutage, FlawedBucket, Trouble};
use super::sink_kind::SinkKindOutage;
use super::split::Split;
use super::subscribers::BadSubscribers;
use super::torn::TornLogs;
use super::versions::RollingUpgrade;
use super::zombie::Zombie;
use crate::world::{Extra, Extras, Rule};

/// A node that was away soon has to receive the state, and in many pieces.
const SHORT_LOG: &str = "[cluster]\nlog-entries = 500\nstate-chunk-bytes = 256\n";

/// Twice as long as the cluster waits for a node that keeps copies.
const AWAY: Duration = Duration::from_secs(20);

/// How soon the cluster must recover, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The longest stall of a shard, from the start of the fault.
    Stall(f64),
    /// The time from the end of the fault: nothing need arrive while it lasts.
    AfterItsEnd(f64),
}

/// A row of the fault matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A shard's owner is killed.
    F1,
    /// The leader is killed.
    F2,
    /// All nodes are killed at once.
    F3,
    /// The power of one node, most, or all fails.
    F4,
    /// An owner is frozen and thawed.
    F5,
    /// The leader is frozen, repeatedly.
    F6,
    /// The leader is cut off.
    F7,
    /// The leader can send but not receive.
    F8,
    /// An owner reaches source and sink, but no other node.
    F9,
    /// A node reaches the cluster, but not the source or not the sink.
    F10,
    /// Two nodes cannot reach each other.
    F11,
    /// A node's links flap.
    F12,
    /// Packets are lost.
    F13,
    /// Packets are delayed, reordered and duplicated.
    F14,
    /// The other end of a connection is gone without notice.
    F15,
    /// Every sync of a disk is slow.
    F16,
    /// A sync fails once.
    F17,
    /// A disk is full.
    F18,
    /// Nodes die in the middle of a record.
    F19,
    /// Bits flip in a node's Raft log.
    F20,
    /// A node that was away for long receives the state in pieces, and is interrupted.
    F22,
    /// A node is removed and another takes its place.
    F23,
    /// A node comes back without its disk.
    F24,
    /// A clock is an hour ahead, then an hour behind.
    F25,
    /// All nodes are upgraded to another version and back.
    F26,
    /// The sink is down, slow, busy, or does not answer.
    F30,
    /// The outcome of a commit is unknown.
    F31,
    /// The object store fails in every way that its guarantees allow.
    F32,
    /// Subscribers stop reading or use wrong tokens.
    F33,
    /// An owner is frozen while a batch for each kind of sink is half written.
    F34,
    /// A shard is split. Its log and its children meet the faults that follow.
    F35,
    /// A node is away for longer than the cluster waits for its copies.
    F36,
    /// All sinks of one kind refuse, hang or are gone, and the others must keep up.
    F37,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 33] = [
        Self::F1,
        Self::F2,
        Self::F3,
        Self::F4,
        Self::F5,
        Self::F6,
        Self::F7,
        Self::F8,
        Self::F9,
        Self::F10,
        Self::F11,
        Self::F12,
        Self::F13,
        Self::F14,
        Self::F15,
        Self::F16,
        Self::F17,
        Self::F18,
        Self::F19,
        Self::F20,
        Self::F22,
        Self::F23,
        Self::F24,
        Self::F25,
        Self::F26,
        Self::F30,
        Self::F31,
        Self::F32,
        Self::F33,
        Self::F34,
        Self::F35,
        Self::F36,
        Self::F37,
    ];

    /// What a world needs for faults of these kinds.
    #[must_use]
    pub fn need(kinds: &[Self]) -> Extras {
        let any = |which: &[Self]| kinds.iter().any(|kind| which.contains(kind));
        let settings = if any(&[Self::F22]) { SHORT_LOG } else { "" };
        let disks = any(&[Self::F4, Self::F16, Self::F17, Self::F18, Self::F34]);
        let parts = [
            (disks, Extra::Disks),
            (any(&[Self::F31, Self::F34, Self::F37]), Extra::Database),
            (any(&[Self::F37]), Extra::Volume),
            (any(&[Self::F37]), Extra::Broker),
        ];
        let parts = parts.into_iter().filter_map(|(needed, part)| needed.then_some(part));
        Extras { parts: parts.collect(), settings: settings.to_owned(), secured: false }
    }

    /// A short description.
    #[must_use]
    pub fn what(self) -> &'static str {
        match self {
            Self::F1 => "SIGKILL of a shard owner",
            Self::F2 => "SIGKILL of the leader",
            Self::F3 => "SIGKILL of all nodes at once",
            Self::F4 => "power loss: what was not on disk is gone",
            Self::F5 => "an owner is frozen and thawed",
            Self::F6 => "the leader is frozen, repeatedly",
            Self::F7 => "partition: the leader is alone",
            Self::F8 => "one-way partition: the leader can send but not receive",
            Self::F9 => "an owner reaches source and sink, but not the cluster",
            Self::F10 => "a node reaches the cluster, but not the source or the sink",
            Self::F11 => "partial partition: a chain of nodes",
            Self::F12 => "a link flaps every 200 ms",
            Self::F13 => "packet loss of 5 or 30 %",
            Self::F14 => "late, reordered and duplicated packets",
            Self::F15 => "half-open connections",
            Self::F16 => "a disk whose syncs take 500 ms",
            Self::F17 => "a sync that fails once",
            Self::F18 => "a full disk",
            Self::F19 => "a torn record ends the write-ahead logs of one node or all",
            Self::F20 => "flipped bits in a node's log; another takes its place",
            Self::F22 => "a node is killed or cut off while it receives the state",
            Self::F23 => "a node is replaced under load",
            Self::F24 => "a node with an empty disk under its old name; then replaced",
            Self::F25 => "a clock an hour ahead, then an hour behind",
            Self::F26 => "all nodes are rolled to another version, one by one, and back",
            Self::F30 => "the sink is down, slow, answers 503 or not at all",
            Self::F31 => "the answer to a commit, or the commit, is lost",
            Self::F32 => "the store fails, hides success, refuses wrongly, lists stale contents",
            Self::F33 => "subscribers stop reading, or resume with wrong tokens",
            Self::F34 => "an owner is frozen between data and commit at every sink",
            Self::F35 => "a shard is split, and nothing of it may be lost",
            Self::F36 => "a node is away for 20 s",
            Self::F37 => "sinks of one kind refuse, hang or are gone; the others keep up",
        }
    }

    /// How soon the cluster must recover; `None` if there is no goal.
    #[must_use]
    pub fn goal(self) -> Option<Goal> {
        match self {
            Self::F1 | Self::F36 => Some(Goal::Stall(1500.0)),
            Self::F2 | Self::F5 | Self::F6 | Self::F7 | Self::F9 | Self::F17 | Self::F26 => {
                Some(Goal::Stall(3000.0))
            }
            Self::F8 | Self::F10 | Self::F22 | Self::F23 => Some(Goal::Stall(5000.0)),
            Self::F11 | Self::F16 => Some(Goal::Stall(10_000.0)),
            Self::F3 | Self::F4 | Self::F12 | Self::F18 => Some(Goal::AfterItsEnd(5000.0)),
            Self::F19 | Self::F30 => Some(Goal::AfterItsEnd(2000.0)),
            Self::F13
            | Self::F14
            | Self::F15
            | Self::F20
            | Self::F24
            | Self::F25
            | Self::F31
            | Self::F32
            | Self::F33
            | Self::F34
            | Self::F35
            | Self::F37 => None,
        }
    }

    /// A random fault of this kind.
    pub(super) fn draw(self, random: &mut StdRng) -> Box<dyn Fault> {
        let pick = random.random_range(0..usize::from(u8::MAX));
        let seconds = |random: &mut StdRng, from: u64, upto: u64| {
            Duration::from_millis(random.random_range(from * 1000..=upto * 1000))
        };
        let duration = seconds(random, 3, 7);
        match self {
            Self::F1 => Box::new(Kill::new(Target::Owner(pick), seconds(random, 1, 4))),
            Self::F2 => Box::new(Kill::new(Target::Leader, seconds(random, 1, 4))),
            Self::F3 => Box::new(Kill::new(Target::All, Duration::from_millis(500))),
            Self::F4 => Box::new(PowerLoss::new(Extent::drawn(pick))),
            Self::F5 => Box::new(Freeze::new(Target::Owner(pick), 1, seconds(random, 4, 15))),
            Self::F6 => Box::new(Freeze::new(Target::Leader, 3, seconds(random, 4, 5))),
            Self::F7 => Box::new(Partition::new(Shape::LeaderAlone, duration)),
            Self::F8 => Box::new(Partition::new(Shape::LeaderDeaf, duration)),
            Self::F9 => Box::new(Partition::new(Shape::OwnerAlone(pick), duration)),
            Self::F10 => {
                let shape = if pick % 2 == 0 { Shape::NoSource } else { Shape::NoSink(pick) };
                // As long as the cluster takes to be sure, and some more.
                Box::new(Partition::new(shape, duration + Duration::from_secs(3)))
            }
            Self::F11 => Box::new(Partition::new(Shape::Chain(pick), duration)),
            Self::F12 => Box::new(FlappingLinks::new(pick, seconds(random, 5, 15))),
            Self::F13 => {
                let loss_percent = if pick % 2 == 0 { 5.0 } else { 30.0 };
                Box::new(SpoiledLinks::new(Rule { loss_percent, ..Rule::default() }, duration))
            }
            Self::F14 => {
                let rule = Rule {
                    delay: Duration::from_millis(50),
                    jitter: Duration::from_millis(100),
                    duplicate_percent: 5.0,
                    ..Rule::default()
                };
                Box::new(SpoiledLinks::new(rule, duration))
            }
            Self::F15 => Box::new(Partition::new(Shape::Pair(pick), seconds(random, 10, 15))),
            Self::F16 => Box::new(BadSync::new(SyncFault::Slow, pick, seconds(random, 4, 10))),
            Self::F17 => {
                let folder = if pick % 2 == 0 { "/raft/" } else { "/spool/" };
                Box::new(BadSync::new(SyncFault::Fails(folder), pick / 2, duration))
            }
            Self::F18 => Box::new(FullDisk::new(pick, duration)),
            Self::F19 => Box::new(TornLogs::new(pick, random.random())),
            Self::F20 => Box::new(ReplacedNode::new(Loss::Bits, pick)),
            Self::F22 => Box::new(LateNode::new(pick, random.random())),
            Self::F23 => Box::new(ReplacedNode::new(Loss::Membership, pick)),
            Self::F24 => Box::new(ReplacedNode::new(Loss::Disk, pick)),
            Self::F25 => Box::new(WrongClock::new(pick, seconds(random, 4, 6))),
            Self::F26 => Box::new(RollingUpgrade::new(pick, duration)),
            Self::F30 => {
                let troubles = [Trouble::Down, Trouble::Slow, Trouble::Busy, Trouble::Mute];
                Box::new(BucketOutage::new(troubles[pick % troubles.len()], seconds(random, 5, 20)))
            }
            Self::F31 => Box::new(UnknownCommits::new(pick, seconds(random, 5, 10))),
            Self::F32 => Box::new(FlawedBucket::new(random.random(), seconds(random, 10, 15))),
            Self::F33 => Box::new(BadSubscribers::new(duration)),
            Self::F34 => Box::new(Zombie::new(pick)),
            Self::F35 => Box::new(Split),
            Self::F36 => Box::new(Kill::new(Target::Owner(pick), AWAY)),
            Self::F37 => Box::new(SinkKindOutage::new(pick, seconds(random, 20, 40))),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self:?}")
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.to_string() == text);
        let all = Self::ALL.map(|kind| kind.to_string()).join(", ");
        found.ok_or_else(|| format!("there is no fault {text}; use one of {all}"))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn the_same_seed_draws_the_same_faults() {
        let duration = |seed| {
            let mut random = StdRng::seed_from_u64(seed);
            Kind::ALL.map(|kind| kind.draw(&mut random).duration())
        };
        assert_eq!(duration(3), duration(3));
        assert_ne!(duration(3), duration(4));
    }

    #[test]
    fn names_are_parsed_as_they_are_displayed() {
        assert_eq!("F9".parse(), Ok(Kind::F9));
        assert!("F99".parse::<Kind>().unwrap_err().contains("use one of F1, F2"));
    }
}
