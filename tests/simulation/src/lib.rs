//! Runs simulated clusters from seeds. This is `cargo simulate`.
//!
//! | module | |
//! |---|---|
//! | [`options`] | the command line |
//! | [`cases`] | the simulation for each seed |
//! | [`attempt`] | one simulation, with everything that can go wrong |
//! | [`batch`], [`progress`] | many simulations in several threads; the progress line |
//! | [`summary`] | what the simulations have exercised |
//! | [`finding`] | violations: a smaller plan, and files that show them |
//! | [`replay`] | executes a plan from a file |
//! | [`tla`] | writes what the nodes do for the model checker TLC |
//! | [`registers`] | the library's own workload |

use quorate_simulator::{Report, plan::Plan, run};

use registers::RegistersWorkload;

pub mod attempt;
pub mod batch;
pub mod cases;
pub mod finding;
pub mod options;
pub mod progress;
pub mod registers;
pub mod replay;
pub mod summary;
pub mod tla;

/// Simulates the library's own workload.
///
/// This is a function and not a constant, so that the simulator is compiled only once, and not again in each program
/// that uses it.
#[must_use]
#[inline(never)]
pub fn simulate(plan: Plan, keeps_records: bool) -> Report {
    run(plan, RegistersWorkload::default(), keeps_records)
}
