//! A workload whose work is done by the leader.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate::{FencingToken, NodeId, client::CallError};

use super::Counter;
use crate::{Faults, Leadership, Random, Simulation, typed::*};

/// What the threads see that wait for leadership.
#[derive(Default)]
struct Leading {
    /// The guards that have started and not ended.
    held: RefCell<BTreeMap<NodeId, FencingToken>>,
    greatest: Cell<Option<FencingToken>>,
    steps: Arc<AtomicU64>,
}

impl TypedWorkload for Leading {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn run_client(&self, _client: &SimulatedClient<Counter>, _random: &mut Random) -> Result<(), CallError> {
        Ok(())
    }

    fn on_leadership(&self, node: NodeId, _now: Duration, leadership: Leadership, _random: &mut Random) {
        let (mut held, greatest) = (self.held.borrow_mut(), self.greatest.get());
        match leadership {
            Leadership::Started(token) => {
                assert_eq!(held.insert(node, token), None, "the end of a guard was not told");
                assert!(greatest <= Some(token), "{token} starts after {greatest:?}");
                self.greatest.set(Some(token));
            }
            Leadership::Held(token) => {
                assert_eq!(held.get(&node), Some(&token), "the start of a guard was not told");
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
