//! Tests a state machine that wraps `Typed`.

use std::{io::Read, time::Duration};

use bytes::Bytes;
use quorate_consensus::{EntryId, MemStorage, WriteSnapshotFn};
use quorate_node::{BoxError, Extension, Node, StateMachine, transport::MemNetwork};
use quorate_typed::{Replicated, Typed, encode};
use serde::{Deserialize, Serialize};
use test_support::{nodes::*, *};

/// Each command takes a lease of that many milliseconds. The reply says whether the previous one was still held.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Lease {
    left: Duration,
}

impl Replicated for Lease {
    type Command = u64;
    type Reply = bool;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, millis: u64) -> bool {
        !std::mem::replace(&mut self.left, Duration::from_millis(millis)).is_zero()
    }

    fn query(&self, (): ()) {}

    fn advance_time(&mut self, passed: Duration) {
        self.left = self.left.saturating_sub(passed);
    }
}

struct Wrapper<R> {
    typed: Typed<R>,
    forwards_extension: bool,
}

impl<R: Replicated> StateMachine for Wrapper<R> {
    type Reply = R::Reply;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<R::Reply, BoxError> {
        self.typed.apply(id, command)
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> WriteSnapshotFn {
        self.typed.snapshot()
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.typed.restore(last, snapshot)
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        if self.forwards_extension { self.typed.extension() } else { None }
    }
}

fn start<R: Replicated + Default>(storage: &MemStorage, forwards_extension: bool) -> Node<Wrapper<R>> {
    let wrapper = Wrapper { typed: Typed::default(), forwards_extension };
    let builder = Node::builder(N1).logger(quorate_node::logging::discard());
    builder.start(wrapper, storage.clone(), MemNetwork::new().transport(N1)).unwrap()
}

#[test]
fn node_stops_if_a_wrapper_withholds_time_and_resumes_once_it_forwards() {
    simulate(|| {
        let storage = MemStorage::with_voters([N1]);
        let lease =
            |node: &Node<Wrapper<Lease>>| outcome(node.handle().propose(encode(&100_u64).unwrap())).applied();
        let node = start(&storage, false);
        assert_eq!(lease(&node), None);
        assert_contains(&node.stop().unwrap_err(), "does not forward `StateMachine::extension`");

        let node = start(&storage, true);
        assert!(lease(&node).is_some());
        assert_eq!(lease(&node), Some(true));
        sleep(SECOND);
        assert_eq!(lease(&node), Some(false));
    });
}

#[test]
fn wrapper_of_a_state_without_time_needs_no_extension() {
    simulate(|| {
        let node = start::<()>(&MemStorage::with_voters([N1]), false);
        for _ in 0..3 {
            assert_eq!(outcome(node.handle().propose(encode(&()).unwrap())).applied(), Some(()));
        }
    });
}
