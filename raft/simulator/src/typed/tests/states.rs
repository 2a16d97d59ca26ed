//! Versions, and replicas that differ.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use quorate::{NodeId, Replicated};
use serde::{Deserialize, Serialize};

use super::short;
use crate::{
    Faults, Random, Report, Simulation, Violation,
    plan::{Action, Planned, Target},
    run,
    typed::*,
};

/// A state with more versions than the simulator's own.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Versioned {
    versions: Vec<u32>,
    /// A planted bug: a number that differs in each replica.
    local: Option<u64>,
}

impl Replicated for Versioned {
    /// The version that introduced the command.
    type Command = u32;
    type Reply = ();

    const VERSION: u32 = 5;

    fn apply(&mut self, version: u32) {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        assert!(version == 1 || self.versions.contains(&version), "{version} has not begun");
        self.local = self.local.map(|_| NEXT.fetch_add(1, Ordering::Relaxed));
    }

    fn introduced_in(version: &u32) -> u32 {
        *version
    }

    fn begin_version(&mut self, version: u32) {
        self.versions.push(version);
    }
}

struct Upgrading(Versioned);

impl TypedWorkload for Upgrading {
    type State = Versioned;

    fn state(&self) -> Versioned {
        self.0.clone()
    }

    fn next(&mut self, _client: usize, _now: Duration, random: &mut Random) -> Step<u32> {
        Step::Call([1, 2, 5][random.index(3)])
    }

    fn check_end(&mut self, state: &Versioned) -> Result<(), String> {
        if state.versions == [2, 3, 4, 5] { Ok(()) } else { Err(format!("{:?} have begun", state.versions)) }
    }
}

fn simulate(state: Versioned, actions: Vec<Planned>) -> Report {
    let mut plan = short(Simulation::new(1).faults(Faults::none()), 1).to_plan();
    plan.actions = actions;
    run(plan, typed(Upgrading(state)), false)
}

#[test]
fn each_version_begins_once_and_before_its_commands() {
    let upgrade = Action::Upgrade { target: Target::Node(NodeId(2)) };
    for actions in [Vec::new(), vec![Planned::new(Duration::from_millis(800), upgrade)]] {
        assert_eq!(simulate(Versioned::default(), actions).violation, None);
    }
}

#[test]
fn replicas_with_different_states_are_noticed() {
    let report = simulate(Versioned { local: Some(0), ..Versioned::default() }, Vec::new());
    assert_eq!(report.violation.map(|violation| violation.guarantee), Some(Violation::EQUAL_STATES));
}
