//! Injects faults, drawn from a seed, into a cluster of real processes under load: `make faults`.
//!
//! See `tidegate_tests::faults`. The program runs itself again in a network of its own, so that its
//! devices and addresses disturb nobody.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tidegate_tests::bench_page::write_section;
use tidegate_tests::cluster::binaries;
use tidegate_tests::faults::{ArenaConfig, Kind, Plan, Run, Runs, Violation, run};
use tidegate_tests::world::{Extra, is_isolated, run_isolated};
use tidegate_tests::{Outcome, print_line};

/// Injects faults into a cluster, and checks what comes out.
#[derive(Debug, Parser)]
struct Flags {
    /// Determines all random choices; random by default
    #[arg(long, env = "SEED")]
    seed: Option<u64>,
    /// How long new faults are injected
    #[arg(long, env = "MINUTES", default_value_t = 5.0)]
    minutes: f64,
    /// Only these kinds, as F5,F9
    #[arg(long, env = "FAULTS", value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Nodes of the cluster
    #[arg(long, env = "NODES", default_value_t = 3)]
    nodes: usize,
    /// Generated changes per second and shard
    #[arg(long, env = "RATE", default_value_t = 400)]
    rate: u32,
    /// Whether a table in DynamoDB is exported too
    #[arg(long, env = "TABLE", default_value_t = true, action = clap::ArgAction::Set)]
    table: bool,
    /// Folder of the binaries; beside this one by default
    #[arg(long, env = "TIDEGATE_BIN")]
    binaries: Option<PathBuf>,
    /// Folder of the binaries of another version; F26 rolls the nodes to it and back
    #[arg(long, env = "TIDEGATE_NEXT")]
    next: Option<PathBuf>,
    /// Folder of latest.md, and of the data that its table is made of
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/bench"))]
    into: PathBuf,
    /// Section of the table
    #[arg(long, env = "SECTION", default_value = "Faults")]
    section: String,
    /// Date and commit, for the table
    #[arg(long, default_value = "")]
    measured: String,
    /// Given by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    match run_faults(flags) {
        Ok(code) => code,
        Err(error) => {
            print_line(&format!("faults: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn run_faults(flags: Flags) -> Outcome<ExitCode> {
    if !is_isolated()? {
        let arguments: Vec<_> = std::env::args().skip(1).collect();
        let ended = run_isolated(arguments.iter().map(String::as_str))?;
        return Ok(if ended.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let seed = flags.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    print_line(&format!("SEED={seed}"));
    let mut all = flags.faults;
    if all.is_empty() {
        // F26 needs a second version, so without one it is left out.
        let possible = |kind: &Kind| *kind != Kind::F26 || flags.next.is_some();
        all.extend(Kind::ALL.into_iter().filter(possible));
    }
    let mut extras = Kind::need(&all);
    if flags.table {
        extras.parts.push(Extra::Table);
    }
    // Released versions know neither certificates, nor MongoDB, nor Delta.
    extras.secured = flags.next.is_none();
    if flags.next.is_none() {
        extras.parts.extend([Extra::Collection, Extra::Delta]);
    }
    let plan = Plan {
        arena: ArenaConfig {
            seed,
            nodes: flags.nodes,
            rate: flags.rate,
            extras,
            binaries: flags.binaries.unwrap_or_else(binaries),
            next: flags.next,
        },
        length: Duration::from_secs_f64(flags.minutes * 60.0),
        kinds: all,
        log: print_line,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    match runtime.block_on(run(&plan)) {
        Ok(done) => {
            let done = Run::new(&plan, done, &flags.measured);
            let data = flags.into.join(flags.section.to_lowercase()).with_extension("json");
            let text = Runs::add(done, &data)?.section();
            print_line(&format!("\n{text}"));
            write_section(&flags.into, &flags.section, &text)?;
            Ok(ExitCode::SUCCESS)
        }
        Err(violation) => {
            print_violation(seed, &violation);
            Ok(ExitCode::FAILURE)
        }
    }
}

fn print_violation(seed: u64, violation: &Violation) {
    print_line(&format!("\nVIOLATION with SEED={seed}: {}\n\nWhat came before:", violation.why));
    for line in &violation.history {
        print_line(&format!("  {line}"));
    }
    print_line(&format!("The nodes' logs are in {}", violation.logs.display()));
}
