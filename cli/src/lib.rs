//! `tidegate`: the command line for operators.
//!
//! A command queries the cluster (`connect`), turns the answer into a `views` document, and prints it
//! (`output`): as a `table` for people, as JSON for scripts. An error is a `failure`, which determines
//! the exit code.

mod address;
mod args;
mod cluster;
mod commands;
mod connect;
mod contexts;
mod credentials;
mod failure;
mod files;
mod gaps;
mod handshake;
mod hex;
mod human;
mod output;
mod positions;
mod progress;
mod roles;
mod table;
mod time;
mod troubles;
mod verified;
mod views;

use std::process::ExitCode;

use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use crate::args::Cli;
use crate::failure::{Failure, Result};

#[doc(hidden)]
pub use crate::commands::read_file_of_documents;

/// Runs the command in this program's arguments.
#[must_use]
pub fn main() -> ExitCode {
    // Tokens are in memory, so a crash must not write it to a disk.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).expect("Linux has this setting");
    let cli = Cli::read();
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::report(&failure);
            failure.exit_code()
        }
    }
}

fn run(cli: Cli) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the runtime: {error}")))?;
    let outcome = runtime.block_on(commands::run(cli));
    // Does not wait for a thread that still blocks on standard input.
    runtime.shutdown_background();
    outcome
}
