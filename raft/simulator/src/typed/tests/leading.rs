//! A workload whose work is done by the leader.

use std::{cell::Cell, collections::BTreeMap, rc::Rc};

use quorate::{FencingToken, NodeId};

use super::{Command, Counter};
use crate::{Faults, Leadership, Random, Simulation, typed::*};

/// What the threads see that wait for leadership.
#[derive(Default)]
struct Leading {
    /// The guards that have started and not ended.
    held: BTreeMap<NodeId, FencingToken>,
    greatest: Option<FencingToken>,
    steps: Rc<Cell<u64>>,
}

impl TypedWorkload for Leading {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn next(&mut self, _client: usize, _now: Duration, _random: &mut Random) -> Step<Command> {
        Step::Pause
    }

    fn on_leadership(&mut self, node: NodeId, _now: Duration, leadership: Leadership, _random: &mut Random) {
        match leadership {
            Leadership::Started(token) => {
                assert_eq!(self.held.insert(node, token), None, "the end of a guard was not told");
                assert!(self.greatest <= Some(token), "{token} starts after {:?}", self.greatest);
                self.greatest = Some(token);
            }
            Leadership::Held(token) => {
                assert_eq!(self.held.get(&node), Some(&token), "the start of a guard was not told");
                assert_eq!(self.greatest, Some(token), "two nodes lead");
                self.steps.set(self.steps.get() + 1);
            }
            Leadership::Ended(token) => assert_eq!(self.held.remove(&node), Some(token)),
        }
    }
}

#[test]
fn at_most_one_node_acts_as_leader_at_a_time() {
    let right_clocks = |simulation: Simulation| {
        super::short(simulation, 10).faults(Faults { clocks: false, ..Faults::all() })
    };
    let steps = Rc::new(Cell::new(0));
    Simulation::check(1..=2, right_clocks, || {
        typed(Leading { steps: Rc::clone(&steps), ..Leading::default() })
    });
    assert!(steps.get() > 100, "leaders took {} steps", steps.get());
}
