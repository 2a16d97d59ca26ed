//! Tests workloads with leader-only work.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate::{FencingToken, LeadershipGuard, NodeId};

use super::{Command, Counter, Query};
use crate::{
    Faults, Leadership, Random, Simulation,
    plan::{Fault, Planned, Target},
    run,
    typed::*,
};

/// Records the leadership events of all nodes.
#[derive(Default)]
struct Leading {
    /// The fencing token of each node that currently holds a leadership guard.
    held: RefCell<BTreeMap<NodeId, FencingToken>>,
    greatest: Cell<Option<FencingToken>>,
    steps: Arc<AtomicU64>,
}

impl TypedWorkload for Leading {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn run_client(&self, _client: &SimulatedClient<Counter>, _random: &mut Random) -> TaskResult {
        Ok(())
    }

    fn on_leadership(&self, node: NodeId, _now: Duration, leadership: Leadership, _random: &mut Random) {
        let (mut held, greatest) = (self.held.borrow_mut(), self.greatest.get());
        match leadership {
            Leadership::Started(token) => {
                assert_eq!(held.insert(node, token), None, "missing `Ended` event");
                assert!(greatest <= Some(token), "{token} starts after {greatest:?}");
                self.greatest.set(Some(token));
            }
            Leadership::Held(token) => {
                assert_eq!(held.get(&node), Some(&token), "missing `Started` event");
                assert_eq!(greatest, Some(token), "two nodes lead");
                self.steps.fetch_add(1, Ordering::Relaxed);
            }
            Leadership::Ended(token) => assert_eq!(held.remove(&node), Some(token)),
        }
    }
}

#[test]
fn at_most_one_node_acts_as_leader_at_a_time() {
    let right_clocks = |simulation: Simulation| {
        super::short(simulation, 10).faults(Faults { clocks: false, ..Faults::all() })
    };
    let steps = Arc::new(AtomicU64::new(0));
    Simulation::check(1..=2, right_clocks, || {
        typed(Leading { steps: Arc::clone(&steps), ..Leading::default() })
    });
    assert!(steps.load(Ordering::Relaxed) > 100, "leaders took {steps:?} steps");
}

/// Clients make the sum odd, and the leader's worker makes it even again.
#[derive(Default)]
struct Rounding {
    /// The fencing tokens of the guards under which a worker has completed a command.
    tokens: Rc<RefCell<BTreeSet<FencingToken>>>,
}

impl TypedWorkload for Rounding {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn run_client(&self, client: &SimulatedClient<Counter>, _random: &mut Random) -> TaskResult {
        client.call(Command::Add(1))?;
        client.sleep(Duration::from_millis(500));
        Ok(())
    }

    fn run_leader(
        &self,
        server: &SimulatedClient<Counter>,
        guard: &LeadershipGuard,
        _random: &mut Random,
    ) -> TaskResult {
        let mut sum = server.query(Query::Show)?;
        while guard.is_held() {
            if sum % 2 == 0 {
                sum = server.watch(Query::Show, &sum)?;
            } else {
                sum = server.call(Command::Add(1))?;
                self.tokens.borrow_mut().insert(guard.token());
            }
        }
        Ok(())
    }
}

#[test]
fn leader_worker_continues_on_the_next_leader() {
    let mut plan = super::short(Simulation::new(1).nodes(3).faults(Faults::none()), 10).to_plan();
    let stop = Fault::Stop.on(Target::Leader, Duration::from_secs(1));
    plan.actions = vec![Planned::new(Duration::from_secs(4), stop)];
    let workload = Rounding::default();
    let tokens = Rc::clone(&workload.tokens);
    assert_eq!(run(plan, typed(workload), false).violation, None);
    assert!(tokens.borrow().len() >= 2, "{tokens:?}");
}

#[test]
fn leader_worker_runs_under_faults() {
    Simulation::check(
        1..=3,
        |simulation| super::short(simulation, 6).restores(),
        || typed(Rounding::default()),
    );
}
