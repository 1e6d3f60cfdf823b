//! One run: faults drawn from a seed, one after the other, until the time is over.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::arena::{Arena, ArenaConfig};
use super::kind::Kind;
use super::verdict::{Verdict, judge, table_has_all};
use super::versions::encrypt;
use crate::Outcome;

/// What a run does.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster and its load.
    pub arena: ArenaConfig,
    /// New faults are injected until this time is over. Each kind comes at least once.
    pub length: Duration,
    /// The kinds of faults.
    pub kinds: Vec<Kind>,
    /// Receives lines about the progress.
    pub log: fn(&str),
}

/// One fault, and how fast the cluster recovered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// Its kind.
    pub kind: Kind,
    /// By shard: the longest time without a change, from the start of the fault until the cluster
    /// had recovered, in milliseconds.
    pub stalls_ms: Vec<f64>,
    /// By shard: the time from the end of the fault until the next change, in milliseconds.
    pub resumed_ms: Vec<f64>,
}

/// The result of a run without violations.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Done {
    /// Its faults, in order.
    pub rounds: Vec<Round>,
    /// What happened, one line for each. Not stored: it names folders of the machine.
    #[serde(skip)]
    pub history: Vec<String>,
    /// How much was compared at the sinks.
    pub verdict: Verdict,
    /// The most memory that a node used.
    pub memory_bytes: u64,
    /// How often a running node took up a new certificate.
    #[serde(default)]
    pub renewals: usize,
}

/// A run that ended with a violation.
#[derive(Debug)]
pub struct Violation {
    /// The first violation.
    pub why: String,
    /// What happened before, one line for each fault.
    pub history: Vec<String>,
    /// The folder with the nodes' logs; empty if there are none.
    pub logs: PathBuf,
}

/// Carries out a plan.
///
/// # Errors
///
/// The first violation.
pub async fn run(plan: &Plan) -> Result<Done, Violation> {
    let mut history = Vec::new();
    let arena = Arena::start(&plan.arena).await;
    let arena = arena.map_err(|error| Violation {
        why: format!("the cluster did not start: {error}"),
        history: Vec::new(),
        logs: PathBuf::new(),
    })?;
    let result = run_and_judge(plan, arena, &mut history).await;
    result.map_err(|(error, logs)| Violation { why: error.to_string(), history, logs })
}

/// What ended a run, and the folder with the nodes' logs.
type Failure = (Box<dyn std::error::Error + Send + Sync>, PathBuf);

async fn run_and_judge(
    plan: &Plan,
    mut arena: Arena,
    history: &mut Vec<String>,
) -> Result<Done, Failure> {
    let folder = arena.world.cluster.folder().to_owned();
    let rounds = rounds(plan, &mut arena, history).await;
    let logs = save_logs(&folder, plan.arena.seed);
    let rounds = rounds.map_err(|error| (error, logs.clone()))?;
    let memory_bytes = arena.memory.worst_bytes;
    let renewed = |node| arena.world.cluster.log(node).matches("replaced certificates").count();
    let renewals = (0..arena.world.size()).map(renewed).sum();
    let verdict = judge(arena).await.map_err(|error| (error, logs.clone()))?;
    // The logs are of no use without a violation.
    drop(std::fs::remove_dir_all(logs));
    Ok(Done { rounds, history: std::mem::take(history), verdict, memory_bytes, renewals })
}

async fn rounds(plan: &Plan, arena: &mut Arena, history: &mut Vec<String>) -> Outcome<Vec<Round>> {
    let mut random = StdRng::seed_from_u64(plan.arena.seed);
    let started = Instant::now();
    let (mut rounds, mut bag) = (Vec::new(), Vec::new());
    let mut kinds = plan.kinds.clone();
    while started.elapsed() < plan.length || rounds.len() < plan.kinds.len() {
        if arena.next.is_some() && started.elapsed() > plan.length / 2 {
            encrypt(arena).await?;
            let line = "all nodes stay at the other version, and now encrypt";
            (plan.log)(&format!("{:>5} s  {line}", started.elapsed().as_secs()));
            history.push(line.to_owned());
            // There is no way back to the first version.
            kinds.retain(|kind| *kind != Kind::F26);
            if kinds.is_empty() {
                kinds = vec![Kind::F1, Kind::F2, Kind::F5, Kind::F7];
            }
            bag.clear();
        }
        if bag.is_empty() {
            bag.clone_from(&kinds);
            bag.shuffle(&mut random);
        }
        let kind = bag.pop().ok_or("there are no kinds of faults")?;
        let pause = Duration::from_millis(random.random_range(0..1500));
        sleep(pause).await;
        let mut fault = kind.draw(&mut random);
        let at = started.elapsed().as_secs();
        let (round, line) = run_fault(arena, kind, &mut *fault, history).await?;
        (plan.log)(&format!("{at:>5} s  {line}"));
        rounds.push(round);
    }
    Ok(rounds)
}

async fn run_fault(
    arena: &mut Arena,
    kind: Kind,
    fault: &mut dyn super::Fault,
    history: &mut Vec<String>,
) -> Outcome<(Round, String)> {
    arena.set_may_rewind(fault.may_rewind());
    let gaps = arena.watch.cluster().gaps.len();
    history.push(format!("{kind} {}: begins", kind.what()));
    arena.reset_gaps();
    let text = fault.inject(arena).await?;
    if let Some(last) = history.last_mut() {
        *last = format!("{kind} {text}");
    }
    let end = Instant::now() + fault.duration();
    while Instant::now() < end {
        arena.check()?;
        sleep(Duration::from_millis(200).min(end.duration_since(Instant::now()))).await;
    }
    fault.heal(arena).await?;
    let resumed = arena.until_changes_arrive().await?;
    arena.until_healthy().await?;
    let write = arena.until_write_arrives().await?;
    let proof = fault.proof(arena).await;
    let proof = proof.map_err(|why| format!("{kind} was not exercised: {why}"))?;
    table_has_all(arena)?;
    if !fault.may_rewind() && arena.watch.cluster().gaps.len() > gaps {
        return Err("a gap is recorded, but nothing was lost".into());
    }
    arena.set_may_rewind(false);
    let gaps = arena.gaps().into_values();
    let stalls_ms: Vec<_> = gaps.map(|gap| gap.as_secs_f64() * 1000.0).collect();
    let resumed_ms: Vec<_> = resumed.into_values().collect();
    let worst = |all: &[f64]| all.iter().copied().fold(0.0, f64::max);
    let line = format!(
        "{kind} {text}: stalled {:.0} ms at worst, {:.0} ms after its end; a new write took {} ms; \
         {proof}",
        worst(&stalls_ms),
        worst(&resumed_ms),
        write.as_millis()
    );
    if let Some(last) = history.last_mut() {
        last.clone_from(&line);
    }
    Ok((Round { kind, stalls_ms, resumed_ms }, line))
}

/// Copies the nodes' logs to where they outlive the cluster. Best effort: the violation matters
/// more than the logs.
fn save_logs(folder: &Path, seed: u64) -> PathBuf {
    let kept = std::env::temp_dir().join(format!("tidegate-faults-{seed}"));
    drop(std::fs::create_dir_all(&kept));
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if name.to_string_lossy().ends_with(".log") {
            drop(std::fs::copy(entry.path(), kept.join(name)));
        }
    }
    kept
}
