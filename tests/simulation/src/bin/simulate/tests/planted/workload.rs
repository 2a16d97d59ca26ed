//! A state machine with planted bugs, and clients that do not notice them.

use std::{cell::Cell, sync::OnceLock};

use quorate::{Replicated, internals::env::PerProcess};
use quorate_simulator::{
    Random, Report,
    plan::Plan,
    run,
    typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// After a restart, a node adds an extra 1 to the sum for every command.
    AnotherAfterRestart,
    /// An assertion fails when the sum reaches 300.
    Panic,
    /// State leaks from one simulation into the next.
    Memory,
}

/// Runs a simulation with a bug that appears only after a restart.
pub(crate) fn another_after_restart(plan: Plan, keeps_records: bool) -> Report {
    run(plan, typed(Planted::new(Bug::AnotherAfterRestart)), keeps_records)
}

/// Runs a simulation with an assertion that fails.
pub(crate) fn panics(plan: Plan, keeps_records: bool) -> Report {
    run(plan, typed(Planted::new(Bug::Panic)), keeps_records)
}

/// Runs a simulation with a workload that is not deterministic.
pub(crate) fn remembers(plan: Plan, keeps_records: bool) -> Report {
    run(plan, typed(Planted::new(Bug::Memory)), keeps_records)
}

thread_local! {
    /// The number of simulations started on this thread.
    static BEGUN: Cell<usize> = const { Cell::new(0) };
}

/// Whether `Bug::AnotherAfterRestart` is active in this simulated process. Only processes that start after
/// the first reply are affected.
static IS_LATE: PerProcess<OnceLock<bool>> = PerProcess::new();

/// A workload with a planted bug. Its clients add random numbers to a replicated sum.
struct Planted {
    bug: Bug,
    begun: usize,
    has_reply: Cell<bool>,
}

impl Planted {
    fn new(bug: Bug) -> Self {
        BEGUN.set(BEGUN.get() + 1);
        Self { bug, begun: BEGUN.get(), has_reply: Cell::new(false) }
    }
}

/// The sum of all commands.
#[derive(Clone, Serialize, Deserialize)]
struct Sum {
    sum: u64,
    most: u64,
}

impl Replicated for Sum {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, more: u64) {
        self.sum += more + u64::from(IS_LATE.get().get() == Some(&true));
        assert!(self.sum < self.most, "{} is too much", self.sum);
    }

    fn query(&self, (): ()) {}
}

impl TypedWorkload for Planted {
    type State = Sum;

    fn state(&self) -> Sum {
        let most = if self.bug == Bug::Panic { 300 } else { u64::MAX };
        IS_LATE.get().get_or_init(|| self.bug == Bug::AnotherAfterRestart && self.has_reply.get());
        Sum { sum: 0, most }
    }

    fn run_client(&self, client: &SimulatedClient<Sum>, random: &mut Random) -> TaskResult {
        let pauses = self.bug == Bug::Memory && self.begun.is_multiple_of(2);
        if !pauses || random.per_mille(500) {
            client.call(1 + random.below(100))?;
            self.has_reply.set(true);
        }
        Ok(())
    }
}
