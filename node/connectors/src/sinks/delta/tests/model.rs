//! METHOD: shards on two nodes write random changes to two tables at once, through failovers at random
//! moments, and then split. The model is the last change of each key.

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidegate_proto::Frame;

use super::*;

const TABLES: [&str; 2] = ["left", "right"];
const BATCHES: u64 = 60;
const CHANGES: u64 = 12;
const KEYS: u32 = 80;

/// By table and key; `None` for a delete.
type Model = BTreeMap<(&'static str, String), Option<String>>;

/// Changes of those keys of `family` that `owns` accepts.
fn history(seed: u64, family: &str, owns: impl Fn(u32) -> bool, model: &mut Model) -> Vec<Frame> {
    let mut random = StdRng::seed_from_u64(seed);
    let keys: Vec<_> = (0..KEYS).filter(|key| owns(*key)).collect();
    let mut batch = |number: u64| {
        let table = TABLES[random.random_range(0..TABLES.len())];
        let change = |_| {
            let json = format!(r#"{{"f{}":{number},"seed":{seed}}}"#, number / 20);
            let key = format!("{family}-{}", keys[random.random_range(0..keys.len())]);
            (key, random.random_bool(0.75).then_some(json))
        };
        let all: Vec<_> = (0..CHANGES).map(change).collect();
        model.extend(all.iter().map(|(key, json)| ((table, key.clone()), json.clone())));
        let all: Vec<_> = all.iter().map(|(key, json)| (key.as_str(), json.as_deref())).collect();
        changes_of(table, 1 + number * CHANGES, &all)
    };
    (0..BATCHES).map(&mut batch).collect()
}

/// Opens the sink, and commits what it lacks, two batches at a time.
async fn resume(
    node: &Delta,
    shard: SinkShard,
    around: Surroundings,
    frames: &[Frame],
) -> Result<()> {
    let mut opened = Trial::new(node.open_in(&shard, around).await?);
    let has = opened.committed.as_ref().map_or(0, |it| it.sequence.0);
    let rest: Vec<_> = frames.iter().filter(|frame| frame.last().0 > has).collect();
    for unit in rest.chunks(2) {
        for frame in unit {
            opened.sink.write(frame).await?;
        }
        opened.sink.flush().await?;
    }
    Ok(())
}

/// Each owner is dropped after a while, wherever it is, and the next one is on the other node.
async fn deliver(nodes: &[Delta; 2], name: &str, around: Surroundings, frames: &[Frame]) {
    for (epoch, node) in (1..1000).zip(nodes.iter().cycle()) {
        let work = resume(node, named(name, epoch), around.clone(), frames);
        match tokio::time::timeout(Duration::from_millis(epoch * 15), work).await {
            Ok(Ok(())) => return,
            // A request of the dropped owner may still have been under way.
            Ok(Err(error)) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            Err(_) => {}
        }
    }
    panic!("{name} does not get to its end");
}

async fn run(settings: &str) -> (Place, Model) {
    let (place, mut model) = (Place::new(settings), Model::new());
    let nodes = [place.node(), place.node()];
    let parents = [(1, "a"), (2, "b"), (3, "c")]
        .map(|(seed, name)| (name, history(seed, name, |_| true, &mut model)));
    join_all(
        parents.iter().map(|(name, frames)| deliver(&nodes, name, Surroundings::default(), frames)),
    )
    .await;
    let children = [(0, "a0"), (1, "a1")].map(|(half, name)| {
        (name, history(4 + u64::from(half), "a", |key| key % 2 == half, &mut model))
    });
    let around = Surroundings { ancestors: vec!["a".to_owned()], ..Surroundings::default() };
    join_all(children.iter().map(|(name, frames)| deliver(&nodes, name, around.clone(), frames)))
        .await;
    (place, model)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_has_one_row_with_its_last_document() {
    for settings in ["deletes = 'vectors'", "deletes = 'rewrite'"] {
        let (place, model) = run(settings).await;
        for table in TABLES {
            let wanted = model.iter().filter(|((of, _), _)| *of == table);
            let wanted = wanted.filter_map(|((_, key), json)| Some((key.clone(), json.clone()?)));
            assert_eq!(place.documents(table).await, wanted.collect(), "{settings}");
            let log = place.log(table).await;
            let has_vectors =
                log.state().unwrap().files.values().any(|it| it.deletion_vector.is_some());
            assert_eq!(has_vectors, settings.contains("vectors"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_has_each_change_once() {
    let (place, _) = run("shape = 'changes'").await;
    let mut sequences = BTreeMap::<_, Vec<_>>::new();
    for table in TABLES {
        for row in place.rows(table).await {
            sequences.entry(row.shard).or_default().push(row.sequence);
        }
    }
    assert_eq!(sequences.len(), 5);
    for (shard, mut all) in sequences {
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(1..=BATCHES * CHANGES), "{shard}");
    }
}
