//! Tests servers whose states panic, return errors, or end the process.

mod aborts;
mod backups;
mod commands;
mod methods;
mod on_disk;

use std::{thread, time::Duration};

use quorate::{
    Consistency, Group, Replicated, Server, ServerBuilder,
    admin::{Admin, AdminError},
    node::{Failure, RefusalReason, UnknownReason},
    typed::{CallError, State},
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::{
    server::{free_addresses, secret, server_in},
    wait::{PATIENCE, eventually, wait_until},
};

/// The number at which the program has a bug.
const POISON: u64 = 666;

/// A list of numbers.
#[derive(Clone, Default, Serialize, Deserialize)]
struct List {
    numbers: Vec<u64>,
    /// Stands for a program in which the bug is fixed. A snapshot does not contain it.
    #[serde(skip)]
    is_fixed: bool,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Push(u64),
}

impl Replicated for List {
    type Command = Command;
    type Reply = usize;

    fn apply(&mut self, Command::Push(number): Command) -> usize {
        // The state is half changed at the panic.
        self.numbers.push(number);
        assert!(number != POISON || self.is_fixed, "an unlucky number");
        self.numbers.len()
    }
}

const BUGGY: List = List { numbers: Vec::new(), is_fixed: false };
const FIXED: List = List { numbers: Vec::new(), is_fixed: true };

/// The directories and the addresses of three servers, and of a fourth that may join.
struct Site {
    data: TempDir,
    addresses: [String; 4],
}

impl Site {
    fn new() -> Self {
        Self { data: tempfile::tempdir().unwrap(), addresses: free_addresses() }
    }

    /// Returns the builder of a server that makes no snapshots, so that each start applies the whole log again.
    fn builder<S: State>(&self, server: usize) -> ServerBuilder<S> {
        let builder = server_in(&self.data.path().join(server.to_string()), &self.addresses[server]);
        let builder = builder.configure(|config| config.node.compact_after_bytes = usize::MAX);
        if server < 3 { builder.cluster(&self.addresses[..3]) } else { builder.join(&self.addresses[0]) }
    }

    fn start<S: State>(&self, server: usize, state: S) -> Server<S> {
        self.builder(server).start(state).unwrap().with_timeout(PATIENCE)
    }

    /// Starts the first servers at the same time, with these states.
    fn start_all<S: State, const N: usize>(&self, states: [S; N]) -> [Server<S>; N] {
        let mut servers = 0..;
        thread::scope(|scope| {
            let starting = states.map(|state| {
                let server = servers.next().unwrap();
                scope.spawn(move || self.start(server, state))
            });
            starting.map(|server| server.join().unwrap())
        })
    }

    fn admin(&self) -> Admin {
        Admin::builder(&self.addresses[..3]).secret(secret()).timeout(PATIENCE).connect()
    }

    fn skip(&self, group: &str, index: u64) -> Result<(), AdminError> {
        self.admin().group(group).skip(index).wait(PATIENCE)
    }
}

/// Waits until the replica has failed.
fn failure_of<S: State>(group: &Group<S>) -> Failure {
    Failure::clone(&eventually("the replica has failed", || group.status()?.failure))
}

/// Waits until the replica works, and returns the result of a linearizable read.
fn read_when_healed<S: State, T: Send + 'static>(group: &Group<S>, read: fn(&S::View) -> T) -> T {
    eventually("the replica works", || match group.read(read) {
        Err(error) if is_refused_as_failed(&error) => None,
        result => Some(result.unwrap_or_else(|error| panic!("{error}\n{}", group.status().unwrap()))),
    })
}

fn numbers(group: &Group<List>) -> Vec<u64> {
    read_when_healed(group, |list| list.numbers.clone())
}

fn is_refused_as_failed(error: &CallError) -> bool {
    matches!(error, CallError::NotAccepted(refusal) if matches!(refusal.reason, RefusalReason::StateMachineFailed { .. }))
}

/// Pushes 1, 2 and the poison. Returns the index of the poison.
fn poison(group: &Group<List>) -> u64 {
    assert_eq!([1, 2].map(|number| group.call(Command::Push(number))), [Ok(1), Ok(2)]);
    let error = group.call(Command::Push(POISON)).unwrap_err();
    let index = failure_of(group).index;
    assert_eq!(error, CallError::Unknown(UnknownReason::StateMachineFailed { index }));
    index
}

#[track_caller]
fn assert_refused(end: Result<(), AdminError>, reason: &str) {
    let error = end.unwrap_err();
    assert!(matches!(&error, AdminError::Refused(text) if text.contains(reason)), "{error}");
}
