//! Versions, and replicas that differ.

use std::{
    collections::{HashMap, HashSet},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::short;
use crate::{
    Faults, Random, Report, Simulation, Violation,
    plan::{Fault, Planned, Target},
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
    let upgrade = Fault::Install { latest: true }.on(Target::Machine(2), Duration::from_millis(100));
    for actions in [Vec::new(), vec![Planned::new(Duration::from_millis(800), upgrade)]] {
        assert_eq!(simulate(Versioned::default(), actions).violation, None);
    }
}

#[test]
fn replicas_with_different_states_are_noticed() {
    let report = simulate(Versioned { local: Some(0), ..Versioned::default() }, Vec::new());
    let Violation { guarantee, message, .. } = report.violation.expect("a bug was planted");
    assert_eq!(guarantee, Violation::EQUAL_STATES);
    assert!(
        message.starts_with("the states first differ after command ")
            && message.contains("`state.local` is "),
        "{message}"
    );
}

/// Jobs in hash maps. The command `Take` depends on their order.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    waiting: HashMap<u32, HashSet<u32>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Change {
    Fill,
    Take,
}

impl Replicated for Jobs {
    type Command = Change;
    type Reply = ();

    fn apply(&mut self, change: Change) {
        match change {
            Change::Fill => self.waiting = (0..30).map(|job| (job, (0..job % 4).collect())).collect(),
            Change::Take => {
                let first: Vec<_> = self.waiting.keys().copied().take(15).collect();
                self.waiting.retain(|job, _| !first.contains(job));
            }
        }
    }
}

/// Fills the state five times, and then sends this command.
struct Working(usize, Change);

impl TypedWorkload for Working {
    type State = Jobs;

    fn state(&self) -> Jobs {
        Jobs::default()
    }

    fn next(&mut self, _client: usize, _now: Duration, _random: &mut Random) -> Step<Change> {
        self.0 += 1;
        Step::Call(if self.0 <= 5 { Change::Fill } else { self.1 })
    }
}

#[test]
fn hash_maps_are_equal_until_a_command_depends_on_their_order() {
    let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 2).clients(1).to_plan();
    assert_eq!(run(plan.clone(), typed(Working(0, Change::Fill)), false).violation, None);
    let message =
        run(plan, typed(Working(0, Change::Take)), false).violation.expect("a bug was planted").message;
    assert!(
        message.contains(r#", which is "Take": `state.waiting["#) && message.contains("missing on m"),
        "{message}"
    );
}
