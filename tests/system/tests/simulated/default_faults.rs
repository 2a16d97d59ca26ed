//! Tests that the simulator's default faults accuse only code that breaks the guide's rules.

use std::{cell::Cell, time::Duration};

use quorate::Replicated;
use quorate_simulator::{
    Faults, Random, Simulation,
    plan::{Action, Fault, Planned, Profile, Target},
    typed::{SimulatedClient, TaskResult, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

const LEASE: Duration = Duration::from_millis(500);

/// The guide's margin: one millisecond plus 0.1% of the lease.
const MARGIN: Duration = Duration::from_micros(1_500);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lease {
    remaining: Duration,
}

impl Replicated for Lease {
    type Command = ();
    /// Whether the lease is granted.
    type Reply = bool;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) -> bool {
        let is_free = self.remaining.is_zero();
        if is_free {
            self.remaining = LEASE;
        }
        is_free
    }

    fn advance_time(&mut self, passed: Duration) {
        self.remaining = self.remaining.saturating_sub(passed);
    }

    fn query(&self, (): ()) {}
}

#[derive(Default)]
struct Holders {
    /// A planted bug.
    counts_from_reply: bool,
    /// When the latest holder stops using the lease.
    used_until: Cell<Duration>,
}

impl TypedWorkload for Holders {
    type State = Lease;

    fn state(&self) -> Lease {
        Lease::default()
    }

    fn run_client(&self, client: &SimulatedClient<Lease>, _random: &mut Random) -> TaskResult {
        let sent = client.now();
        if !client.call(())? {
            return Ok(());
        }
        let start = if self.counts_from_reply { client.now() } else { sent };
        let end = start + LEASE - MARGIN;
        if client.now() < end {
            assert!(self.used_until.replace(end) <= client.now(), "the lease has two holders");
        }
        Ok(())
    }
}

fn correct() -> Typed {
    typed(Holders::default())
}

fn short(simulation: Simulation) -> Simulation {
    simulation.fault_phase(Duration::from_secs(8)).clients(3)
}

#[test]
fn correct_holder_is_accused_only_if_broken_assumptions_are_enabled() {
    let all_faults = |simulation| short(simulation).faults(Faults::all());
    let (seed, violation) = Simulation::first_violation(1..=50, all_faults, correct).unwrap();
    assert!(violation.message.contains("two holders"), "{violation}");
    assert_eq!(Simulation::first_violation(1..=seed, short, correct), None);
}

#[test]
fn holder_that_counts_from_the_reply_is_caught_with_default_faults() {
    let buggy = || typed(Holders { counts_from_reply: true, ..Holders::default() });
    let (_, violation) = Simulation::first_violation(1..=20, short, buggy).unwrap();
    assert!(violation.message.contains("two holders"), "{violation}");
}

#[test]
fn report_names_the_broken_assumption() {
    let mut plan = short(Simulation::new(1).nodes(1).groups(0).faults(Faults::none())).to_plan();
    plan.fault_phase = Duration::from_secs(2);
    let jump = Fault::ClockJump.on(Target::Leader, Duration::from_secs(3));
    plan.actions = [1_000, 1_300].map(|at| Planned::new(Duration::from_millis(at), jump.clone())).into();
    let report = Simulation::new(1).plan(plan).try_run(correct).unwrap_err().to_string();
    assert!(report.contains("breaks an assumption of the guarantees: clocks do not jump"), "{report}");
}

#[test]
fn faults_beyond_the_guarantees_are_opt_in() {
    let faults = |settings: fn(Simulation) -> Simulation| {
        let mut faults = Vec::new();
        for profile in Profile::ALL {
            for seed in 1..=30 {
                for planned in settings(Simulation::new(seed).profile(*profile)).to_plan().actions {
                    if let Action::Fault { fault, .. } = planned.action {
                        faults.push(fault);
                    }
                }
            }
        }
        faults
    };
    let default = faults(|simulation| simulation);
    let all = faults(|simulation| simulation.faults(Faults::all()));
    for fault in
        [Fault::ClockJump, Fault::ClockRate(-1_000_000), Fault::ClockRate(400_000), Fault::RestoreDirectory]
    {
        assert!(all.contains(&fault) && !default.contains(&fault), "{fault:?}");
    }
    assert!(default.contains(&Fault::ClockRate(500)));
    assert!(!default.iter().any(|fault| matches!(fault, Fault::ClockRate(rate) if rate.abs() > 500)));
}
