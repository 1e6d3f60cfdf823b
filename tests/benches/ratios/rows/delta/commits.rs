//! A table of shape `current` after many small commits: how long `deltalake` takes to open it, and what
//! merging its files has cost.

use std::time::Duration;

use tidegate_connectors::kit::clock;

use super::*;

const OPEN: Goal = goal("P4.open", "the same once the older versions have expired");
const RETAINED: Goal = goal(
    "P4.open-retained",
    "opening a table in a folder after 10,000 commits, to after 10; all versions retained",
);
const COMMIT: Goal = goal("P4.commit", "a commit after 10,000, to one after 100");
const COMMITS: u64 = 10_000;
const FEW: u64 = 10;
/// The first commit has all keys; each further one updates this many.
const TABLE_KEYS: u64 = 100_000;
const COMMIT_CHANGES: u64 = 100;
const RETENTION_MS: i64 = 7 * 86_400_000;

const fn goal(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 1.3, better: Better::Lower, unit: "ms" }
}

pub(super) async fn run(bench: &mut Bench) -> Outcome<()> {
    let (young, old) = (bench.folder()?, bench.folder()?);
    commit(&young, FEW).await?;
    let times = commit(&old, COMMITS).await?;
    let (young, table) = (young.join("bench/small"), old.join("bench/small"));
    let (mut changed, mut rewritten) = (0, 0);
    for entry in std::fs::read_dir(&table)? {
        let path = entry?.path();
        match sequence_of(&path) {
            Some(0) => rewritten += path.metadata()?.len(),
            Some(sequence) if sequence > TABLE_KEYS => changed += path.metadata()?.len(),
            _ => {}
        }
    }
    let median = |from: usize| crate::bench::median(&times[from..from + 500]);
    let note = format!(
        "{:.2} bytes rewritten for each byte of changed rows",
        float(rewritten) / float(changed)
    );
    bench.line(&COMMIT, &[median(times.len() - 500)?], &[median(100)?], &note)?;
    let opens = |table: &Path| deltalake("open", table, &[]).map(|seconds| seconds * 1000.0);
    bench.pair(&RETAINED, async || opens(&table), async || opens(&young)).await?;
    sinks::clean_table(
        settings(&old, "current")?,
        "bench",
        "small",
        clock::now_ms() + RETENTION_MS,
    )
    .await?;
    bench.pair(&OPEN, async || opens(&table), async || opens(&young)).await
}

/// Returns the milliseconds of each commit.
async fn commit(folder: &Path, commits: u64) -> Outcome<Vec<f64>> {
    let mut delivery = workload::delivery(open(folder, "current").await?);
    let (mut small, mut times) = (Small::new(100, TABLE_KEYS), Vec::new());
    write(&mut delivery, &mut small, TABLE_KEYS).await?;
    for _ in 1..commits {
        times.push(write(&mut delivery, &mut small, COMMIT_CHANGES).await? * 1000.0);
    }
    // For the last merge and checkpoint.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sum = small.sum();
    require(
        deltalake("sum", &folder.join("bench/small"), &[])? == sum,
        "each key has its last document",
    )?;
    Ok(times)
}
