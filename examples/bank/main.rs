//! A replicated bank, and a simulation that checks that it never loses money.
//!
//! Run it with `cargo run --release --example bank --features simulation`. It simulates many clusters with
//! crashes, network partitions and disk errors, and the result is deterministic. Add `-- --bug` to inject a
//! bug into the bank. The program then prints the shortest failing scenario it found and a command to
//! reproduce it.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod bank;
mod bugs;
mod clients;
#[cfg(test)]
mod tests;

use std::{fs, path::PathBuf, process::ExitCode, time::Duration};

use clap::Parser;
use quorate_simulator::{
    CheckSummary, Count, Failure, Simulation, run, trace,
    typed::{Typed, typed},
};

use bank::Bank;
use bugs::{Bug, Flawed};
use clients::Customers;

/// Tests a replicated bank in simulated clusters.
#[derive(Parser)]
struct Arguments {
    /// Number of clusters to simulate.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Inject a bug.
    #[arg(long, value_enum, num_args = 0..=1, default_missing_value = "twice")]
    bug: Option<Bug>,
    /// Write an HTML trace of the first cluster to this file.
    #[arg(long)]
    page: Option<PathBuf>,
}

fn main() -> ExitCode {
    let Arguments { seeds, bug, page } = Arguments::parse();
    if let Some(path) = page {
        if let Err(error) = fs::write(&path, page_of(1, bug)) {
            println!("cannot write {}: {error}", path.display());
            return ExitCode::FAILURE;
        }
        println!("Open this page in a browser: {}", path.display());
    }
    match check(seeds, bug) {
        Ok(checked) => {
            println!("{checked}, with these events:");
            println!("{:>9} crashes", checked.counts.executed("Fault Crash"));
            println!("{:>9} servers isolated", checked.counts.executed("Fault Isolate"));
            for count in [Count::Leaders, Count::CommandsUnknown] {
                println!("{:>9} {}", checked.counts.of(count), count.name());
            }
            println!("The total amount of money never changed.");
            ExitCode::SUCCESS
        }
        Err(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the bank workload, optionally with an injected bug.
fn workload(bug: Option<Bug>) -> Typed {
    match bug {
        None => typed(Customers(Bank::new())),
        Some(bug) => typed(Customers(Flawed::new(bug))),
    }
}

/// Configures three servers, three clients and five seconds of fault injection.
fn small(simulation: Simulation) -> Simulation {
    simulation.nodes(3).clients(3).fault_phase(Duration::from_secs(5))
}

/// Simulates a cluster for each seed.
fn check(seeds: u64, bug: Option<Bug>) -> Result<CheckSummary, Box<Failure>> {
    Simulation::try_check(1..=seeds, small, || workload(bug))
}

/// Returns an HTML trace of the simulation for `seed`.
fn page_of(seed: u64, bug: Option<Bug>) -> String {
    let plan = small(Simulation::new(seed)).to_plan();
    trace::html(&plan, &run(plan.clone(), workload(bug), true))
}
