//! METHOD: a real delivery and a real state, with a target that refuses some changes. Writes, commits,
//! checkpoints, replays and crashes come in any order. In the end a history has each change once and in
//! its key's order, and a table has each key's last change and has never gone back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use proptest::prelude::*;
use tidegate_connectors::delivery::stage::Stages;
use tidegate_connectors::delivery::{Delivery, Parking, Start, letter_at};
use tidegate_connectors::error::Refusal;
use tidegate_connectors::memory::Pool;
use tidegate_connectors::sinks::{Extent, Limits, Sink, SinkBatch, Unit};
use tidegate_proto::v1::command::Kind;
use tidegate_proto::v1::{
    Assign, Checkpoint, Checkpoints, Command, Delivered, Details, ExportPut, Letter, LettersReplay,
    NodeJoin, Operation, ShardId, ShardSpec, ShardsDiscovered, SinkRef,
};
use tidegate_proto::{BatchBuilder, Codec, Draft, Frame, Key, Sequence, Stamp};
use tidegate_raft_store::{LEVEL, State};

use super::*;

const SINK: &str = "sink";
const SHARD: ShardId = ShardId { export_id: 2, index: 0 };

/// The cluster's state and the target. A change is known by its `committed_ms`.
#[derive(Debug, Default)]
struct Shared {
    state: State,
    index: u64,
    holds_state: bool,
    refuses: BTreeSet<i64>,
    has: BTreeMap<Vec<u8>, Vec<i64>>,
    upto: Sequence,
}

#[derive(Clone, Debug, Default)]
struct Outside(Arc<Mutex<Shared>>);

impl Outside {
    fn with<T>(&self, act: impl FnOnce(&mut Shared) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    fn apply(&self, kind: Kind) {
        self.with(|it| {
            it.index += 1;
            let outcome =
                it.state.apply(it.index, Command { version: 1, proposed_ms: 1, kind: Some(kind) });
            assert!(
                !matches!(outcome.kind, Some(outcome::Kind::Refused(_) | outcome::Kind::Fenced(_))),
                "{outcome:?}"
            );
        });
    }

    fn all(&self) -> Vec<DeadLetter> {
        self.with(|it| it.state.letters_of(SHARD).cloned().collect())
    }

    fn delivery(&self) -> Delivery {
        let (at, memory) = (self.with(|it| it.upto), Pool::new(u64::MAX).account());
        let start = Start { after: at, has: at, ..Start::default() };
        let parking = Parking::new(Arc::new(self.clone()), SINK, Arc::default());
        Delivery::new(Box::new(self.clone()), Stages::default(), start, memory)
            .with_parking(parking)
    }
}

#[async_trait]
impl Ledger for Outside {
    fn letters(&self, known: Option<u64>) -> Option<(u64, Vec<DeadLetter>)> {
        let changes = self.with(|it| it.state.shard(SHARD).unwrap().letter_changes);
        (known != Some(changes)).then(|| (changes, self.all()))
    }

    async fn record(&self, Decisions { parked, due, ordered }: Decisions) -> Result<()> {
        let (shard, sink, count_max, bytes_max) =
            (Some(SHARD), SINK.to_owned(), u64::MAX, u64::MAX);
        self.apply(Kind::LettersParked(LettersParked {
            shard,
            epoch: 1,
            sink,
            parked,
            due,
            ordered,
            count_max,
            bytes_max,
        }));
        Ok(())
    }
}

impl Sink for Outside {
    fn limits(&self) -> Limits {
        Limits { changes: 4, ..Limits::default() }
    }

    fn holds_state(&self) -> bool {
        self.with(|it| it.holds_state)
    }

    fn unit(&self) -> Box<dyn Unit> {
        Box::new(Rows { target: self.clone(), rows: Vec::new(), upto: Sequence(0) })
    }
}

struct Rows {
    target: Outside,
    rows: Vec<(Vec<u8>, i64, Refusal)>,
    upto: Sequence,
}

#[async_trait]
impl Unit for Rows {
    fn add(&mut self, batch: &SinkBatch) -> Result<()> {
        for (index, change) in batch.batch.changes.iter().enumerate() {
            self.rows.push((
                change.key.to_vec(),
                change.committed_ms,
                batch.refusal(index, "why".to_owned())?,
            ));
        }
        Ok(())
    }

    async fn encode(&mut self, extent: &Extent) -> Result<()> {
        self.upto = extent.upto;
        Ok(())
    }

    async fn commit(&mut self) -> Result<()> {
        self.target.with(|target| {
            let refused = self.rows.iter().filter(|it| target.refuses.contains(&it.1));
            let refused: Vec<_> = refused.take(2).map(|it| it.2.clone()).collect();
            if !refused.is_empty() {
                return Err(Error::new(ErrorKind::Rejected, "why").refusing(refused));
            }
            for (key, change, _) in self.rows.drain(..) {
                target.has.entry(key).or_default().push(change);
            }
            target.upto = self.upto;
            Ok(())
        })
    }

    fn memory_bytes(&self) -> u64 {
        0
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Keys, each with whether the target refuses the change.
    Write(Vec<(u8, bool)>),
    Take,
    /// Whether the writer lives to park what is refused.
    Commit(bool),
    Report,
    Crash,
    /// The target takes the oldest change that it has refused.
    Mend,
    Replay,
    /// The shard's reader appends what is wanted.
    Append,
}

struct World {
    outside: Outside,
    log: Vec<Frame>,
    delivery: Delivery,
    taken: Sequence,
    written: BTreeMap<Vec<u8>, Vec<i64>>,
}

impl World {
    fn new(holds_state: bool) -> Self {
        let (outside, name) = (Outside::default(), SINK.to_owned());
        outside.with(|it| it.holds_state = holds_state);
        let address = "a:1".to_owned();
        outside.apply(Kind::NodeJoin(NodeJoin {
            name: "a".to_owned(),
            address,
            level: LEVEL,
            ..NodeJoin::default()
        }));
        let sinks = vec![SinkRef { name: name.clone(), kind: "lake".to_owned() }];
        outside.apply(Kind::ExportPut(ExportPut {
            name: "orders".to_owned(),
            sinks,
            ..ExportPut::default()
        }));
        let shards = vec![ShardSpec { name: "0".to_owned(), ..ShardSpec::default() }];
        outside
            .apply(Kind::ShardsDiscovered(ShardsDiscovered { export_id: SHARD.export_id, shards }));
        let (shard, writers) = (Some(SHARD), [(name, 1)].into());
        outside.apply(Kind::Assign(Assign {
            shard,
            reader: 1,
            writers,
            copies: vec![1],
            anew: true,
            ..Assign::default()
        }));
        Self {
            delivery: outside.delivery(),
            outside,
            log: Vec::new(),
            taken: Sequence(0),
            written: BTreeMap::new(),
        }
    }

    fn last(&self) -> Sequence {
        self.log.last().map_or(Sequence(0), Frame::last)
    }

    fn append(&mut self, batch: &BatchBuilder) {
        let stamp = Stamp { first: self.last().next(), ..Stamp::default() };
        self.log.extend((!batch.is_empty()).then(|| batch.encode(stamp, Codec::None)));
    }

    fn write(&mut self, keys: Vec<(u8, bool)>) {
        let mut batch = BatchBuilder::default();
        for ((key, is_refused), change) in
            keys.into_iter().zip(self.last().next().0.cast_signed()..)
        {
            let key = Key::string(&key.to_string()).unwrap();
            batch.push(&Draft {
                committed_ms: change,
                ..Draft::bare(Operation::Delete, "orders", key.as_bytes())
            });
            self.written.entry(key.as_bytes().to_vec()).or_default().push(change);
            self.outside.with(|it| it.refuses.extend(is_refused.then_some(change)));
        }
        self.append(&batch);
    }

    fn append_letters(&mut self) {
        let (mut batch, mut letters) = (BatchBuilder::default(), self.outside.all());
        letters.sort_by_key(|it| it.sequence);
        for at in letters.iter().filter(|it| it.wanted && it.due == 0).map(|it| Sequence(it.at)) {
            let frame = self.log.iter().find(|it| it.last() >= at).unwrap();
            let frame = letter_at(frame, &frame.decode().unwrap(), at).unwrap().bytes().clone();
            let letter = Some(
                Letter { sink: SINK.to_owned(), frame, replay: true, ..Letter::default() }.into(),
            );
            batch.push(&Draft::bare(Operation::Letter, "", &[]));
            batch.attach(&Details { letter, ..Details::default() });
        }
        self.append(&batch);
    }

    fn restart(&mut self) {
        (self.delivery, self.taken) = (self.outside.delivery(), self.outside.with(|it| it.upto));
    }

    async fn commit(&mut self, parks: bool) {
        if !self.delivery.can_commit() {
            self.delivery.close();
        }
        if self.delivery.can_commit()
            && let Err(error) = self.delivery.next().await
        {
            assert!(!error.refusals().is_empty(), "{error}");
            self.delivery.park(if parks { error.refusals() } else { &[] }).await.unwrap();
            self.restart();
        }
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Write(keys) => self.write(keys),
            Step::Take => {
                let next =
                    self.log.iter().find(|it| it.last() > self.taken && self.delivery.has_room());
                let Some(frame) = next else { return };
                self.delivery.take(frame).await.unwrap();
                self.taken = frame.last();
            }
            Step::Commit(parks) => self.commit(parks).await,
            Step::Report => {
                let checkpoint = Some(Checkpoint {
                    sequence: self.outside.with(|it| it.upto.0),
                    ..Checkpoint::default()
                });
                let delivered = vec![Delivered {
                    shard: Some(SHARD),
                    epoch: 1,
                    sink: SINK.to_owned(),
                    checkpoint,
                }];
                self.outside.apply(Kind::Checkpoints(Checkpoints {
                    node: 1,
                    captured: Vec::new(),
                    delivered,
                }));
            }
            Step::Crash => self.restart(),
            Step::Mend => drop(self.outside.with(|it| it.refuses.pop_first())),
            Step::Replay => {
                let numbers = self.outside.all().iter().map(|it| it.number).collect();
                self.outside.apply(Kind::LettersReplay(LettersReplay {
                    export_id: SHARD.export_id,
                    numbers,
                }));
            }
            Step::Append => self.append_letters(),
        }
    }

    async fn settle(&mut self) {
        for _ in 0..1000 {
            if self.outside.with(|it| it.upto) == self.last() {
                return self.step(Step::Report).await;
            }
            self.step(Step::Take).await;
            self.commit(true).await;
        }
        panic!("the delivery does not get to the end");
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop::collection::vec((0..3_u8, prop::bool::weighted(0.25)), 1..4).prop_map(Step::Write),
        8 => Just(Step::Take),
        6 => prop::bool::weighted(0.8).prop_map(Step::Commit),
        2 => Just(Step::Report),
        2 => Just(Step::Crash),
        1 => Just(Step::Mend),
        2 => Just(Step::Replay),
        3 => Just(Step::Append),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]
    #[test]
    fn each_change_arrives_once_and_in_order(holds_state: bool, steps in prop::collection::vec(any_step(), 1..150)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let world = runtime.block_on(async {
            let mut world = World::new(holds_state);
            for step in steps {
                world.step(step).await;
            }
            world.settle().await;
            world.outside.with(|it| it.refuses.clear());
            world.step(Step::Replay).await;
            world.append_letters();
            world.settle().await;
            world
        });
        prop_assert_eq!(world.outside.all(), []);
        let has = world.outside.with(|it| it.has.clone());
        prop_assert!(has.values().all(|changes| changes.is_sorted_by(|one, next| one < next)), "{has:?}");
        prop_assert!(has.values().map(|it| it.last()).eq(world.written.values().map(|it| it.last())), "{has:?}");
        prop_assert!(holds_state || has == world.written, "{has:?}");
    }
}
