//! Tests with a small simulation of a replicated sum.

use std::{io::Read, rc::Rc, time::Duration};

use bytes::Bytes;

use super::{plan::Profile, *};
use quorate::{LogIndex, RestoreError, SnapshotWriter, StateMachine, runtime::Consistency};

/// Adds up the numbers that were proposed.
#[derive(Default)]
pub(super) struct Sum(pub(super) u64);

impl StateMachine for Sum {
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: LogIndex, command: &Bytes) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self) -> SnapshotWriter {
        let sum = self.0;
        Box::new(move |output| output.write_all(&sum.to_le_bytes()))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

/// Checks a sum, and returns what is wrong with it.
type Check = dyn Fn(&Sum) -> Result<(), String>;

/// A workload that adds numbers and reads the sum, also with lease reads.
///
/// All tests use the same type, no matter what they check, because the whole simulator is compiled for each type of
/// workload.
#[derive(Clone)]
pub(super) struct Adding {
    check: Rc<Check>,
}

impl Adding {
    pub(super) fn new() -> Self {
        Self::checked(|_| Ok(()))
    }

    /// The check for the sum of every node.
    pub(super) fn checked(check: impl Fn(&Sum) -> Result<(), String> + 'static) -> Self {
        Self { check: Rc::new(check) }
    }
}

impl Workload for Adding {
    type Machine = Sum;

    fn machine(&self) -> Sum {
        Sum::default()
    }

    fn for_another_group(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn next(&mut self, _client: usize, _now: Duration, random: &mut Random) -> Request<Sum> {
        if random.per_mille(500) {
            Request::Command(Bytes::from(vec![7; 1 + random.index(100)]))
        } else {
            let is_lease = random.per_mille(500);
            Request::Query((), if is_lease { Consistency::Lease } else { Consistency::Linearizable })
        }
    }

    fn check(&self, machine: &Sum) -> Result<(), String> {
        (self.check)(machine)
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 1..=2 {
        let [first, again] =
            [(); 2].map(|()| run(Profile::Baseline.draw(seed, Some(3)), Adding::new(), false));
        assert_eq!(first.violation, None, "seed {seed}");
        assert_eq!(first.trace.hash(), again.trace.hash(), "seed {seed}");
        if seed == 1 {
            println!("{} {:?}", first.counts, first.simulated);
        }
    }
}

/// Cargo unifies features. If this library enables a feature of `serde_json`, it is enabled for its users' own types
/// too. With `arbitrary_precision`, a number in an internally tagged enum cannot be read as `f64`.
#[test]
fn numbers_in_enums_of_users_can_be_read() {
    #[derive(serde::Deserialize, PartialEq, Debug)]
    #[serde(tag = "kind")]
    enum Shape {
        Circle { radius: f64 },
    }
    let circle: Shape = serde_json::from_str(r#"{"kind":"Circle","radius":1.5}"#).unwrap();
    assert_eq!(circle, Shape::Circle { radius: 1.5 });
}
