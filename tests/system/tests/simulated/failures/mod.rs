//! Tests state machines that panic or return errors.

mod acknowledged;
mod backups;
mod commands;
mod logs;
mod methods;
mod on_disk;

use std::{cell::RefCell, path::Path};

use quorate::{
    LocalGroup, LogIndex, Replicated, Server, ServerBuilder,
    admin::{AdminError, FailureCause, Method, Operation},
    client::CallError,
    node::{Failure, RejectionReason, UnknownReason},
    state::State,
};
use quorate_simulator::os::{Process, Task};
use serde::{Deserialize, Serialize};

pub(super) use self::Command::Push;
use crate::support::*;

/// The number at which the program has a bug.
pub(super) const POISON: u64 = 666;

/// A list of numbers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct List {
    numbers: Vec<u64>,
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
        Hold::wait(&number.to_string());
        assert!(number != POISON || is_fixed(), "an unlucky number");
        self.numbers.len()
    }

    fn query(&self, (): ()) {}
}

/// A build of the application.
#[derive(Clone, Copy)]
pub(super) struct Program {
    is_fixed: bool,
}

pub(super) const BUGGY: Program = Program { is_fixed: false };
pub(super) const FIXED: Program = Program { is_fixed: true };

thread_local! {
    /// The processes in this thread's simulation that run the fixed program.
    static FIXED_PROCESSES: RefCell<Vec<Process>> = const { RefCell::new(Vec::new()) };
}

/// Returns whether the calling process runs the program in which the bug is fixed.
fn is_fixed() -> bool {
    FIXED_PROCESSES.with_borrow(|fixed| fixed.contains(&Process::current()))
}

impl Program {
    /// Starts a server in a new process that runs this program.
    fn spawn<S: State>(self, builder: ServerBuilder<S>, state: S) -> Task<Server<S>> {
        let process = Process::current().machine().start_process("server");
        process.allow_panics();
        FIXED_PROCESSES.with_borrow_mut(|fixed| {
            // An earlier simulation may have had a process with the same ID.
            fixed.retain(|other| *other != process);
            if self.is_fixed {
                fixed.push(process.clone());
            }
        });
        process.spawn("start", || builder.start(state).unwrap().with_timeout(timeout()))
    }

    pub(super) fn start<S: State + Default>(self, builder: ServerBuilder<S>) -> Server<S> {
        self.spawn(builder, S::default()).join().unwrap()
    }
}

/// The addresses of three servers, and of a fourth that may join.
struct Site([String; 4]);

impl Site {
    /// Starts the first three servers with these programs.
    fn new(programs: [Program; 3]) -> (Self, [Server<List>; 3]) {
        let site = Self(addresses());
        let servers = site.start_all(programs);
        (site, servers)
    }

    /// Returns the builder of a server that makes no snapshots, so that each start applies the whole log again.
    fn builder(&self, at: usize) -> ServerBuilder<List> {
        let builder = server(&self.0[at]).configure(|config| config.node.compact_after_bytes = usize::MAX);
        if at < 3 { builder.cluster(&self.0[..3]) } else { builder.join(&self.0[0]) }
    }

    fn start(&self, at: usize, program: Program) -> Server<List> {
        program.start(self.builder(at))
    }

    fn start_all(&self, programs: [Program; 3]) -> [Server<List>; 3] {
        [0, 1, 2]
            .map(|at| programs[at].spawn(self.builder(at), List::default()))
            .map(|start| start.join().unwrap())
    }

    fn skip(&self, group: &str, index: LogIndex) -> Operation {
        admin(&self.0[..3]).group(group).skip(index)
    }
}

/// Skips a command of the main group.
fn skip<S: State>(server: &Server<S>, index: LogIndex) -> Operation {
    server.admin().group("main").skip(index)
}

/// Waits until the replica has failed, and is not about to retry a batch.
fn failure_of<S: State>(group: &LocalGroup<S>) -> Failure {
    let failure = eventually("the replica has failed", || {
        group.status()?.failure.filter(|failure| failure.cause != FailureCause::BatchCommit)
    });
    Failure::clone(&failure)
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
