//! `cargo instructions`: counts the core's instructions and allocations per entry, and compares them with a
//! baseline.
//!
//! Three nodes commit entries in lockstep ([`quorate_core_benches::lockstep`]) while callgrind counts
//! instructions. No clock is involved, so the results are reproducible on a busy machine, and even a one
//! percent difference is due to a code change. They do depend on the compiler, so the check is less strict if
//! the baseline was recorded with a different one.
//!
//! The results include the counting allocator's overhead of a few instructions per call.

mod baseline;

use std::{
    alloc::System,
    env,
    io::{self, Write},
    process::ExitCode,
};

use baseline::{Baseline, Spent};
use clap::{Parser, Subcommand};
use quorate_core_benches::{
    Failure, callgrind,
    lockstep::{Case, Cluster},
};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const BATCHES: [usize; 3] = [1, 16, 256];
const ENTRY_BYTES: usize = 256;

/// About how many entries are committed while instructions are counted.
const ENTRIES: usize = 4_096;

/// The maximum number of allocations per entry and follower. It is not zero, because each batch needs some
/// allocations.
const ALLOCATIONS_PER_FOLLOWER: f64 = 0.05;

/// Counts instructions and allocations per entry, from proposal until three nodes have applied it
#[derive(Parser)]
#[command(name = "cargo instructions")]
struct Arguments {
    /// Fail if a result is more than 5 % above the baseline
    #[arg(long, conflicts_with = "accept")]
    check: bool,

    /// Save the results as the new baseline
    #[arg(long)]
    accept: bool,

    #[command(subcommand)]
    part: Option<Part>,
}

/// Internal subcommands, which this program runs as child processes.
#[derive(Subcommand)]
enum Part {
    /// Commits batches while instructions are counted
    #[command(hide = true)]
    Commit { batch: usize },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.part {
        None => run(&arguments),
        Some(Part::Commit { batch }) => commit(Case::of(batch, ENTRY_BYTES)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If the message cannot be printed, there is still the exit code.
            let _ = writeln!(io::stderr(), "error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut out = io::stdout();
    check_followers(&mut out)?;
    let counted: Result<Vec<_>, Failure> =
        BATCHES.iter().map(|batch| count(Case::of(*batch, ENTRY_BYTES))).collect();
    let counted = Baseline::of_this_compiler(counted?)?;
    for spent in &counted.cases {
        let Spent { case, instructions, allocations } = spent;
        writeln!(out, "{case}: {instructions:.0} instructions, {allocations:.2} allocations per entry")?;
    }
    if arguments.accept {
        return counted.write();
    }
    if !arguments.check {
        return Ok(());
    }
    let baseline = Baseline::read()?;
    if baseline.compiler != counted.compiler {
        let (theirs, ours) = (&baseline.compiler, &counted.compiler);
        writeln!(
            out,
            "the baseline was recorded with {theirs}, not {ours}; allowing 25 % more instructions"
        )?;
    }
    counted.check_against(&baseline)?;
    writeln!(out, "no regression against the baseline")?;
    Ok(())
}

/// Fails if the allocations per entry for each additional follower exceed [`ALLOCATIONS_PER_FOLLOWER`].
fn check_followers(out: &mut impl Write) -> Result<(), Failure> {
    let [three, five] = [3, 5].map(|nodes| allocations(Case { nodes, ..Case::of(256, ENTRY_BYTES) }));
    let per_follower = (five? - three?) / 2.0;
    writeln!(out, "batch=256: {per_follower:.3} allocations per entry and follower")?;
    if per_follower > ALLOCATIONS_PER_FOLLOWER {
        return Err("allocations grow per entry and follower; share the data sent to followers".into());
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2⁵²")]
fn count(case: Case) -> Result<Spent, Failure> {
    let arguments = ["commit".to_owned(), case.batch.to_string()];
    let instructions = callgrind::count(&env::current_exe()?, arguments, Case::MEASURED_FUNCTION)?;
    let instructions = instructions as f64 / (batches(case) * case.batch) as f64;
    Ok(Spent { case: case.to_string(), instructions, allocations: allocations(case)? })
}

fn allocations(case: Case) -> Result<f64, Failure> {
    let calls = || {
        let so_far = ALLOCATOR.stats();
        so_far.allocations + so_far.reallocations
    };
    case.allocations_per_entry(&mut Cluster::new(case)?, calls)
}

fn commit(case: Case) -> Result<(), Failure> {
    case.time(&mut Cluster::new(case)?, batches(case))?;
    Ok(())
}

/// Returns the number of batches. It is high enough that the cost of the first ones does not matter.
fn batches(case: Case) -> usize {
    (ENTRIES / case.batch).max(64)
}
