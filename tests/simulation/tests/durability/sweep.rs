//! Selects the seeds and operations to test, and prints how to reproduce a failure.

use std::env;

pub(crate) use harness::replay::seeds;
use harness::replay::{self, number_from_environment};
use quorate_simulator::disk::{SimulatedFileSystem, Unsynced};
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;

use crate::{
    model::{Action, Model, State},
    node::Node,
    workload::Workload,
};

/// The number of actions in a workload.
const ACTIONS: usize = 40;

/// Returns whether the caller has chosen the seeds, which may not cause every event.
pub(crate) fn is_replay() -> bool {
    number_from_environment("QUORATE_SEED").is_some()
}

/// Returns the actions for this seed.
pub(crate) fn actions(seed: u64) -> Vec<Action> {
    Workload::from(seed, State::new()).actions(ACTIONS)
}

/// Creates a new log on a disk with this seed.
pub(crate) fn node(seed: u64) -> Node {
    Node::on(SimulatedFileSystem::new(seed), Model::new())
}

/// Calls `check` for the operations selected by `QUORATE_OPERATION`: a single one, or `all`. By default,
/// samples a fifth of them to keep the tests fast. On failure, prints the replay command.
pub(crate) fn at_each(test: &str, seed: u64, operations: u64, mut check: impl FnMut(u64)) {
    let all = env::var("QUORATE_OPERATION").is_ok_and(|chosen| chosen == "all");
    let single = if all { None } else { number_from_environment("QUORATE_OPERATION") };
    for operation in 1..=operations {
        let is_chosen = match single {
            Some(single) => operation == single,
            None => all || operations < 100 || is_in_sample(seed, operation),
        };
        if !is_chosen {
            continue;
        }
        let command = || {
            let variables = format!("QUORATE_SEED={seed} QUORATE_OPERATION={operation}");
            format!(
                "{variables} cargo test --profile simulation -p simulation-tests --features simulation --test durability {test}"
            )
        };
        replay::or_print_replay(command, || check(operation));
    }
}

/// Returns true for about a fifth of the operations, without a regular pattern: some tests do different
/// things after even and odd operations.
fn is_in_sample(seed: u64, operation: u64) -> bool {
    Pcg64Mcg::seed_from_u64(seed << 32 | operation).random_ratio(1, 5)
}

/// Returns how many operations the workload of this seed has without failures.
pub(crate) fn operations(seed: u64, actions: &[Action]) -> u64 {
    let mut node = node(seed);
    node.run(actions).expect("nothing fails");
    node.close();
    node.files.statistics().operations()
}

/// Returns five possible outcomes of a power failure: all unsynced data is lost, all of it is there, or some
/// of it.
pub(crate) fn after_power_failed(
    files: &SimulatedFileSystem,
    seed: u64,
) -> impl Iterator<Item = (u64, SimulatedFileSystem)> {
    (0..5).map(move |outcome| {
        let left = files.fork(seed | outcome);
        left.stop_failing();
        left.restart_with(match outcome {
            0 => Unsynced::Lost,
            1 => Unsynced::Kept,
            _ => Unsynced::Random,
        });
        (outcome, left)
    })
}
