//! Tests typed workloads with a counter whose clients detect commands that are applied twice.

mod clients;
mod databases;
mod leading;
mod programs;
mod releases;
mod shrinking;
mod states;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use quorate::{CallError, Replicated};
use serde::{Deserialize, Serialize};

use super::*;
use crate::{
    Count, Faults, Simulation,
    plan::{Action, AdminOp, Fault, Planned, Profile, Target, Via},
    run,
};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    sum: u64,
    time: Duration,
    /// Enables a planted bug: each amount is added twice.
    doubles: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Command {
    Add(u64),
}

#[derive(Serialize, Deserialize)]
enum Query {
    Show,
}

impl Replicated for Counter {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&mut self, Command::Add(more): Command) -> u64 {
        self.sum += if self.doubles { 2 * more } else { more };
        self.sum
    }

    fn advance_time(&mut self, passed: Duration) {
        self.time += passed;
    }

    fn query(&self, Query::Show: Query) -> u64 {
        self.sum
    }
}

/// Tracks lower and upper bounds for the sum.
#[derive(Clone, Default)]
struct Counting {
    doubles: bool,
    surely: Cell<u64>,
    perhaps: Cell<u64>,
    looks: Cell<u64>,
}

impl TypedWorkload for Counting {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter { doubles: self.doubles, ..Counter::default() }
    }

    fn run_client(&self, client: &SimulatedClient<Counter>, random: &mut Random) -> TaskResult {
        // `check_end` requires a successful query, and a short run has few tasks, so query first.
        if random.per_mille(330) || self.looks.get() == 0 {
            client.query(Query::Show)?;
            self.looks.update(|looks| looks + 1);
            return Ok(());
        }
        let more = 1 + random.below(9);
        self.perhaps.update(|sum| sum + more);
        match client.call(Command::Add(more)) {
            Ok(_) => self.surely.update(|sum| sum + more),
            Err(CallError::Rejected(_)) => self.perhaps.update(|sum| sum - more),
            Err(_) => {}
        }
        Ok(())
    }

    fn check_end(&self, counter: &Counter) -> Result<(), String> {
        assert!(self.looks.get() > 0, "no query succeeded");
        assert!(counter.time > Duration::from_secs(1), "time has stood still at {:?}", counter.time);
        let (surely, perhaps) = (self.surely.get(), self.perhaps.get());
        if (surely..=perhaps).contains(&counter.sum) {
            Ok(())
        } else {
            Err(format!("the sum is {}, and {surely} to {perhaps} were added", counter.sum))
        }
    }
}

fn short(simulation: Simulation, seconds: u64) -> Simulation {
    simulation.fault_phase(Duration::from_secs(seconds)).clients(2)
}

#[test]
fn commands_apply_exactly_once_and_time_advances() {
    let checked = Simulation::check(1..=3, |simulation| short(simulation, 4), || typed(Counting::default()));
    assert!(checked.counts.of(Count::CommandsUnknown) > 0, "{checked}");
}

#[test]
fn double_apply_is_detected() {
    let simulation = Simulation::new(1).faults(Faults::none()).fault_phase(Duration::from_secs(2));
    let counting = Counting { doubles: true, ..Counting::default() };
    let violation = run(simulation.to_plan(), typed(counting), false).violation.expect("the sum is wrong");
    assert_eq!(violation.guarantee, "the workload's end", "{violation}");
}

#[test]
fn workload_runs_in_every_profile() {
    for profile in Profile::ALL {
        // Keep only the plan's first few actions, and schedule them close together.
        let mut plan = short(Simulation::new(1).profile(*profile).nodes(3), 1_000).to_plan();
        plan.actions.truncate(4);
        (1..)
            .zip(&mut plan.actions)
            .for_each(|(number, planned)| planned.at = number * Duration::from_millis(400));
        (plan.fault_phase, plan.clients.requests) = (Duration::from_secs(2), 50);
        Simulation::check([1], |simulation| simulation.plan(plan.clone()), || typed(Counting::default()));
    }
}

#[test]
fn follower_adds_server_with_forwarding_disabled() {
    let mut plan = short(Simulation::new(1).faults(Faults::none()), 1).to_plan();
    plan.nodes.forward_proposals = false;
    // With `Via::Server`, each operation may go to any running server, including a follower.
    let add = |number: u32| {
        Planned::new(
            number * Duration::from_millis(100),
            Action::Admin { op: AdminOp::Add, via: Via::Server, interrupt: Duration::ZERO },
        )
    };
    plan.actions = (1..=3).map(add).collect();
    let report = run(plan, typed(Counting::default()), false);
    assert_eq!(report.violation, None);
}

/// State shared by the clients of all groups.
#[derive(Default)]
struct Ledger {
    surely: u64,
    perhaps: u64,
    /// The final sum of each group.
    sums: Vec<u64>,
}

/// The workload of one group. Its clients record the amounts they add in a ledger shared by all groups.
struct Sharing {
    group: usize,
    ledger: Rc<RefCell<Ledger>>,
}

impl TypedWorkload for Sharing {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn run_client(&self, client: &SimulatedClient<Counter>, random: &mut Random) -> TaskResult {
        let more = 1 + random.below(9);
        self.ledger.borrow_mut().perhaps += more;
        // Half of the commands go to the next group.
        let result = client.group::<Counter>((self.group + random.index(2)) % 3).call(Command::Add(more));
        let mut ledger = self.ledger.borrow_mut();
        assert!(
            ledger.sums.is_empty(),
            "clients of group {} are still running during the final checks",
            self.group
        );
        result?;
        ledger.surely += more;
        Ok(())
    }

    fn check_end(&self, counter: &Counter) -> Result<(), String> {
        let mut ledger = self.ledger.borrow_mut();
        assert!(counter.sum > 0, "nobody has used group {}", self.group);
        assert_eq!(ledger.sums.len(), self.group, "groups are checked in order");
        ledger.sums.push(counter.sum);
        let (sum, surely, perhaps) = (ledger.sums.iter().sum::<u64>(), ledger.surely, ledger.perhaps);
        let is_last = ledger.sums.len() == 3;
        if is_last && !(surely..=perhaps).contains(&sum) {
            return Err(format!("all sums are {sum}, and {surely} to {perhaps} were added"));
        }
        Ok(())
    }

    fn for_another_group(&self, number: usize) -> Option<Typed> {
        Some(typed(Self { group: number, ledger: Rc::clone(&self.ledger) }))
    }
}

#[test]
fn workloads_share_state_across_groups() {
    let ledger = Rc::<RefCell<Ledger>>::default();
    let plan = short(Simulation::new(1).groups(2), 2).to_plan();
    let report = run(plan, typed(Sharing { group: 0, ledger: Rc::clone(&ledger) }), false);
    assert_eq!((report.violation, ledger.borrow().sums.len()), (None, 3));
}

#[test]
fn traces_show_commands_and_replies() {
    let plan = Simulation::new(1).fault_phase(Duration::from_secs(2)).to_plan();
    let trace = run(plan, typed(Counting::default()), true).trace.to_string();
    for words in [
        "AppendRequest",
        "receive #",
        "command done: ",
        r#"calls {"Add":"#,
        r#"n3 applies {"Add":"#,
        r#"queries "Show" -> "#,
        "n3 (metadata) ",
    ] {
        assert!(trace.contains(words), "{words} is missing");
    }
}

#[test]
#[should_panic(expected = "needs a workload with `for_another_group`")]
fn groups_without_workloads_are_rejected() {
    Simulation::check([1], |simulation| simulation.groups(1), || typed(Counting::default()));
}
