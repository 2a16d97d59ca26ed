//! A replicated bank, and a simulation that checks that it never loses money.
//!
//! Run it with `cargo run --release --example bank --features simulation`: this simulates many clusters with
//! crashes, network partitions and disk errors. The result is the same in every run. With `-- --bug`, the
//! bank has a bug. The program then prints the shortest story that it has found, and a command that repeats it.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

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
    /// The number of simulated clusters.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Adds a bug.
    #[arg(long, value_enum, num_args = 0..=1, default_missing_value = "twice")]
    bug: Option<Bug>,
    /// Writes an HTML page to this file, which shows everything that happens in the first cluster.
    #[arg(long)]
    page: Option<PathBuf>,
}

fn main() -> ExitCode {
    let Arguments { seeds, bug, page } = Arguments::parse();
    if let Some(path) = page {
        if let Err(error) = fs::write(&path, page_of(1, bug)) {
            println!("{} cannot be written: {error}", path.display());
            return ExitCode::FAILURE;
        }
        println!("Open this page in a browser: {}", path.display());
    }
    match check(seeds, bug) {
        Ok(checked) => {
            println!("{checked}, with these events:");
            println!("{:>9} crashes", checked.counts.executed("Fault Crash"));
            println!("{:>9} servers cut off", checked.counts.executed("Fault Isolate"));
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

/// A bank with its clients.
fn workload(bug: Option<Bug>) -> Typed {
    match bug {
        None => typed(Customers(Bank::new())),
        Some(bug) => typed(Customers(Flawed::new(bug))),
    }
}

/// Three servers and three clients, with faults for five seconds.
fn small(simulation: Simulation) -> Simulation {
    simulation.nodes(3).clients(3).fault_phase(Duration::from_secs(5))
}

/// Simulates a cluster for each seed.
fn check(seeds: u64, bug: Option<Bug>) -> Result<CheckSummary, Box<Failure>> {
    Simulation::try_check(1..=seeds, small, || workload(bug))
}

/// Returns an HTML page that shows everything that happens with this seed.
fn page_of(seed: u64, bug: Option<Bug>) -> String {
    let plan = small(Simulation::new(seed)).to_plan();
    trace::html(&plan, &run(plan.clone(), workload(bug), true))
}
