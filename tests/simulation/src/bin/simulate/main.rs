//! The `cargo simulate` command, which runs seeded cluster simulations.
//!
//! | module | |
//! |---|---|
//! | [`options`] | the command line |
//! | [`cases`] | the simulation for each seed |
//! | [`attempt`] | one simulation, with an optional determinism check |
//! | [`batch`], [`progress`] | parallel simulations and the progress bar |
//! | [`summary`], [`coverage`] | coverage statistics, and the events that they must include |
//! | [`finding`] | shrinking and failure artifacts |
//! | [`replay`] | executes a plan from a file |

mod attempt;
mod batch;
mod cases;
mod coverage;
mod finding;
mod options;
mod progress;
mod replay;
mod summary;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Write},
    path::Path,
    process::ExitCode,
    sync::{Arc, atomic::AtomicBool},
};

use clap::Parser as _;
use signal_hook::consts::SIGINT;
use simulation_tests::simulate;

use crate::{
    attempt::{Times, attempt},
    options::CommandLine,
    replay::{ReplayError, replay},
};

/// The directory where failure artifacts are stored.
const STORE: &str = "target/failures";

fn main() -> ExitCode {
    let options = CommandLine::parse();
    if let Err(error) = options.check() {
        error.exit();
    }
    let mut out = io::stdout();
    let done = match &options.plan {
        Some(path) => replay(simulate, path, options.trace, &mut out),
        None => run(&options).map_err(ReplayError::from),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Runs a batch of seeds. Returns `true` if there were no violations and no coverage gaps.
fn run(options: &CommandLine) -> io::Result<bool> {
    let stop = Arc::new(AtomicBool::new(false));
    // A second Ctrl-C exits immediately, without waiting for running simulations.
    signal_hook::flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&stop))?;
    signal_hook::flag::register(SIGINT, Arc::clone(&stop))?;
    let batch = options.batch();
    let mut out = io::stdout();
    if options.trace {
        let plan = batch.cases.nth(0).plan();
        write!(out, "{}", attempt(simulate, &plan, Times::Once, true).trace)?;
    }
    let summary = batch.run(simulate, Path::new(STORE), &stop, &mut out)?;
    writeln!(out, "\n{}\n", summary.table())?;
    let missing = summary.not_exercised();
    for what in &missing {
        writeln!(out, "{what}")?;
    }
    writeln!(out, "{summary}")?;
    Ok(summary.violations() == 0 && missing.is_empty())
}
