//! The table of all runs of a commit.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::kind::{Goal, Kind};
use super::run::{Plan, Round};
use super::{Done, Verdict};
use crate::Outcome;
use crate::figures::Figures;
use crate::world::Extra;

/// A run without violations, and its settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    seed: u64,
    minutes: f64,
    setting: Setting,
    done: Done,
}

/// What runs must have in common to be in one table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    /// Date and commit.
    measured: String,
    nodes: usize,
    rate: u32,
    /// Beside lake and files, in words.
    #[serde(default)]
    sinks: String,
    #[serde(default)]
    stores: Vec<String>,
}

impl Run {
    /// `measured` is the date and the commit.
    #[must_use]
    pub fn new(plan: &Plan, done: Done, measured: &str) -> Self {
        let sinks = [
            (Extra::Database, ", to a table in PostgreSQL"),
            (Extra::Broker, ", to Kafka"),
            (Extra::Delta, ", to a Delta table (judged by its final rows)"),
        ];
        let sinks = sinks.into_iter().filter(|(part, _)| plan.arena.extras.has(*part));
        let setting = Setting {
            measured: measured.to_owned(),
            nodes: plan.arena.nodes,
            rate: plan.arena.rate,
            sinks: sinks.map(|(_, words)| words).collect(),
            stores: done.verdict.stores.keys().cloned().collect(),
        };
        let minutes = plan.length.as_secs_f64() / 60.0;
        Self { seed: plan.arena.seed, minutes, setting, done }
    }
}

/// Runs with the same settings, each seed once.
#[derive(Debug)]
pub struct Runs(Vec<Run>);

impl Runs {
    /// Adds `run` to the runs in `file` that have the same settings, and drops the others.
    ///
    /// # Errors
    ///
    /// If the file cannot be written, or does not contain runs.
    pub fn add(run: Run, file: &Path) -> Outcome<Self> {
        let mut runs: Vec<Run> = match std::fs::read(file) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        runs.retain(|other| other.setting == run.setting && other.seed != run.seed);
        runs.push(run);
        std::fs::write(file, serde_json::to_vec(&runs)?)?;
        Ok(Self(runs))
    }

    /// Its section in `deploy/bench/latest.md`: how often each fault was injected, and how fast the
    /// cluster recovered.
    #[must_use]
    pub fn section(&self) -> String {
        let mut by_kind: BTreeMap<Kind, Vec<&Round>> = BTreeMap::new();
        for round in self.0.iter().flat_map(|run| &run.done.rounds) {
            by_kind.entry(round.kind).or_default().push(round);
        }
        let mut text = self.head();
        for (kind, rounds) in by_kind {
            text.push_str(&row(kind, &rounds));
        }
        text.push_str("\nTimes are milliseconds.\n");
        text
    }

    fn head(&self) -> String {
        let Some(Run { setting, .. }) = self.0.first() else { return String::new() };
        let Setting { measured, nodes, rate, sinks, stores } = setting;
        let run = |run: &Run| {
            format!("- `make faults SEED={} MINUTES={} RATE={rate}`\n", run.seed, run.minutes)
        };
        let runs: String = self.0.iter().map(run).collect();
        let sum = |of: &dyn Fn(&Verdict) -> u64| -> u64 {
            self.0.iter().map(|run| of(&run.done.verdict)).sum()
        };
        let (generated, bank) = (sum(&|it| it.generated), sum(&|it| it.bank));
        let sources: String = stores.iter().map(|store| format!(", items in `{store}`")).collect();
        let of_store = |store| format!(", {} of `{store}`", sum(&|it| it.stores[store]));
        let items: String = stores.iter().map(String::as_str).map(of_store).collect();
        let count: usize = self.0.iter().map(|run| run.done.rounds.len()).sum();
        let renewals: usize = self.0.iter().map(|run| run.done.renewals).sum();
        let memory = self.0.iter().map(|run| run.done.memory_bytes).max().unwrap_or(0) >> 20;
        format!(
            "Measured {measured}, with the `FAULTS` of the table:\n\n{runs}\n\
             {nodes} nodes, each in its own network; six generated shards of {rate} changes a\n\
             second each{sources} and a bank; each goes to a lake on S3, to jsonl files{sinks} and to a\n\
             subscriber. {count} faults, all of them shown to have happened. Nothing was lost:\n\
             {generated} generated changes{items} and {bank} of the bank arrived once and in order at the\n\
             subscriber and in every sink, as they were written. The largest\n\
             node used {memory} MiB. Certificates were renewed every 10 s; nodes took up new ones {renewals} times.\n\n\
             A stall is the longest time without a change of a shard, from the start of the fault until the\n\
             cluster had recovered. \"After its end\" is the time from the end of the fault until the next\n\
             change of a shard. The goal is for one of the two; the last column says how many of the shards'\n\
             times are within it.\n\n\
             | fault | what | injected | shown | stall p50 | p99 | worst | after its end p50 | p99 | worst \
             | goal | within |\n\
             | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | --- | ---: |\n"
        )
    }
}

fn row(kind: Kind, rounds: &[&Round]) -> String {
    let figures = |of: fn(&Round) -> &[f64]| {
        Figures::of(rounds.iter().flat_map(|round| of(round).iter().copied()))
    };
    let stalls = figures(|round| &round.stalls_ms);
    let resumed = figures(|round| &round.resumed_ms);
    let (goal, within) = match kind.goal() {
        Some(Goal::Stall(most)) => (format!("stall {most}"), stalls.within(most)),
        Some(Goal::AfterItsEnd(most)) => (format!("after {most}"), resumed.within(most)),
        None => ("-".to_owned(), "-".to_owned()),
    };
    // A fault that was not shown ends the run, so both counts are the same.
    let (what, count) = (kind.what(), rounds.len());
    let (stalls, resumed) = (cells(&stalls), cells(&resumed));
    format!("| {kind} | {what} | {count} | {count} | {stalls} | {resumed} | {goal} | {within} |\n")
}

fn cells(figures: &Figures) -> String {
    let times = [figures.percentile(50), figures.percentile(99), figures.worst()];
    let cell = |time: Option<f64>| time.map_or("-".to_owned(), |time| format!("{time:.0}"));
    times.map(cell).join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(seed: u64, measured: &str, stall_ms: f64) -> Run {
        let round = Round { kind: Kind::F1, stalls_ms: vec![stall_ms], resumed_ms: vec![10.0] };
        let done = Done {
            rounds: vec![round],
            history: vec![],
            verdict: Verdict::default(),
            memory_bytes: 0,
            renewals: 0,
        };
        let measured = measured.to_owned();
        let setting = Setting { measured, nodes: 3, rate: 1, sinks: String::new(), stores: vec![] };
        Run { seed, minutes: 1.0, setting, done }
    }

    #[test]
    fn a_section_has_all_runs_of_a_commit_and_each_seed_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("faults.json");
        Runs::add(run(1, "before", 100.0), &file).unwrap();
        Runs::add(run(1, "now", 1400.0), &file).unwrap();
        Runs::add(run(1, "now", 1600.0), &file).unwrap();
        let page = Runs::add(run(2, "now", 300.0), &file).unwrap().section();
        assert!(page.contains("SEED=1 ") && page.contains("SEED=2 "), "{page}");
        let row = "| F1 | SIGKILL of a shard owner | 2 | 2 | 300 | 1600 | 1600 | 10 | 10 | 10 \
                   | stall 1500 | 1 of 2 |";
        assert!(page.contains(row), "{page}");
    }
}
