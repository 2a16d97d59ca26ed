//! `cargo simulate`: runs simulated clusters from seeds.

use std::{
    io::{self, Write},
    path::Path,
    process::ExitCode,
    sync::{Arc, atomic::AtomicBool},
};

use clap::Parser as _;
use signal_hook::consts::SIGINT;
use simulations::{
    attempt::{Times, attempt},
    options::CommandLine,
    replay::{ReplayError, replay},
};

/// The directory for violations.
const STORE: &str = "target/failures";

fn main() -> ExitCode {
    let options = CommandLine::parse();
    if let Err(error) = options.check() {
        error.exit();
    }
    let mut out = io::stdout();
    let done = match &options.plan {
        Some(path) => replay(simulations::simulate, path, options.trace, &mut out),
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

/// Runs the program. Returns whether there were no violations.
fn run(options: &CommandLine) -> io::Result<bool> {
    let stop = Arc::new(AtomicBool::new(false));
    // The second Ctrl-C ends the program at once, without waiting for the running simulations.
    signal_hook::flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&stop))?;
    signal_hook::flag::register(SIGINT, Arc::clone(&stop))?;
    let (batch, mut out) = (options.batch(), io::stdout());
    if options.trace {
        let plan = batch.cases.nth(0).plan();
        write!(out, "{}", attempt(simulations::simulate, &plan, Times::Once, true).trace)?;
    }
    let summary = batch.run(simulations::simulate, Path::new(STORE), &stop, &mut out)?;
    writeln!(out, "\n{}\n", summary.table())?;
    let missing = summary.not_exercised();
    missing.iter().try_for_each(|what| writeln!(out, "{what}"))?;
    writeln!(out, "{summary}")?;
    Ok(summary.violations() == 0 && missing.is_empty())
}
