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

use quorate_simulator::{Report, plan::Plan, run};

pub mod attempt;
pub mod batch;
pub mod cases;
pub mod finding;
pub mod options;
pub mod progress;
pub mod replay;
pub mod summary;

/// Executes a plan with the simulator's own state.
#[must_use]
pub fn simulate(plan: Plan, keeps_records: bool) -> Report {
    run(plan, None, keeps_records)
}
