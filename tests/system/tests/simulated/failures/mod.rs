//! Tests state machines that panic or return errors.

mod backups;
mod commands;
mod methods;
mod on_disk;

use std::path::Path;

use quorate::{
    LocalGroup, LogIndex, Replicated, Server, ServerBuilder,
    admin::{AdminError, FailureCause, Method, Operation},
    client::CallError,
    node::{Failure, RejectionReason, UnknownReason},
    state::State,
};
use serde::{Deserialize, Serialize};

pub(super) use self::Command::Push;
use crate::support::*;

/// The number at which the program has a bug.
pub(super) const POISON: u64 = 666;

/// A list of numbers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct List {
    numbers: Vec<u64>,
    /// Stands for a program in which the bug is fixed. A snapshot does not contain it.
    #[serde(skip)]
    is_fixed: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Push(u64),
}

impl Replicated for List {
    type Command = Command;
    type Reply = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, Push(number): Command) -> usize {
        // The state is half changed at the panic.
        self.numbers.push(number);
        assert!(number != POISON || self.is_fixed, "an unlucky number");
        self.numbers.len()
    }

    fn query(&self, (): ()) {}
}

pub(super) const BUGGY: List = List { numbers: Vec::new(), is_fixed: false };
pub(super) const FIXED: List = List { numbers: Vec::new(), is_fixed: true };

/// The addresses of three servers, and of a fourth that may join.
struct Site([String; 4]);

impl Site {
    /// Starts the first three servers with these states.
    fn new(states: [List; 3]) -> (Self, [Server<List>; 3]) {
        let site = Self(addresses());
        let servers = site.start_all(states);
        (site, servers)
    }

    /// Returns the builder of a server that makes no snapshots, so that each start applies the whole log again.
    fn builder(&self, at: usize) -> ServerBuilder<List> {
        let builder = server(&self.0[at]).configure(|config| config.node.compact_after_bytes = usize::MAX);
        if at < 3 { builder.cluster(&self.0[..3]) } else { builder.join(&self.0[0]) }
    }

    fn start(&self, at: usize, state: List) -> Server<List> {
        self.builder(at).start(state).unwrap()
    }

    fn start_all(&self, states: [List; 3]) -> [Server<List>; 3] {
        let [one, two, three] = states;
        start_with([(0, one), (1, two), (2, three)].map(|(at, state)| (self.builder(at), state)))
            .map(Result::unwrap)
    }

    fn skip(&self, group: &str, index: LogIndex) -> Operation {
        admin(&self.0[..3]).group(group).skip(index)
    }
}

/// Skips a command of the main group.
fn skip<S: State>(server: &Server<S>, index: LogIndex) -> Operation {
    server.admin().group("main").skip(index)
}

/// Waits until the replica has failed.
fn failure_of<S: State>(group: &LocalGroup<S>) -> Failure {
    Failure::clone(&eventually("the replica has failed", || group.status()?.failure))
}

/// Waits until the replica works, and returns the result of a linearizable read.
fn read_when_healed<S: State, T: Send + 'static>(group: &LocalGroup<S>, read: fn(&S::View) -> T) -> T {
    eventually("the replica works", || match group.read(read) {
        Err(error) if is_rejected_as_failed(&error) => None,
        result => Some(result.unwrap_or_else(|error| panic!("{error}\n{}", group.status().unwrap()))),
    })
}

fn numbers(group: &LocalGroup<List>) -> Vec<u64> {
    read_when_healed(group, |list| list.numbers.clone())
}

fn is_rejected_as_failed(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(rejection) if matches!(rejection.reason, RejectionReason::StateMachineFailed { .. }))
}

/// Pushes 1, 2 and the poison. Returns the index of the poison.
fn poison(group: &LocalGroup<List>) -> LogIndex {
    assert_eq!([1, 2].map(|number| group.call(Push(number))), [Ok(1), Ok(2)]);
    let error = group.call(Push(POISON)).unwrap_err();
    let index = failure_of(group).index;
    assert_eq!(error, CallError::Unknown(UnknownReason::StateMachineFailed { index }));
    index
}

#[track_caller]
pub(super) fn assert_rejected(mut operation: Operation, reason: &str) {
    let end = operation.wait(TIMEOUT);
    assert!(
        matches!(&end, Err(AdminError::Rejected { message: text, .. }) if text.contains(reason)),
        "{end:?}"
    );
}
