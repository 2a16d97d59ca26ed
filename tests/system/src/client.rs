//! A client that reads and writes registers and records the results.

use std::{
    iter,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use linearizability::Operation;
use quorate::{Client, Group, client::CallError};
use rand::{RngExt as _, SeedableRng as _};
use rand_pcg::Pcg64;

use crate::{
    history::{Action, Record},
    registers::{Command, Query, Registers},
    server::group_name,
};

/// Handles to the main group and each named group. Registers are assigned to groups round-robin.
pub(crate) struct Groups(Vec<Group<Registers>>);

impl Groups {
    /// Creates clients for a cluster of these servers, with this number of groups. No call takes longer than `timeout`.
    pub(crate) fn connect(servers: &[String], groups: u64, timeout: Duration) -> Self {
        let first = Client::<Registers>::builder(servers).timeout(timeout).build();
        let others: Vec<_> = (1..=groups).map(|group| first.group(group_name(group))).collect();
        Self(iter::once(Group::clone(&first)).chain(others).collect())
    }

    /// Returns the group that has this register.
    fn of(&self, register: u64) -> &Group<Registers> {
        &self.0[position(register, self.0.len())]
    }

    /// Reads all registers.
    pub(crate) fn read(&self) -> Result<impl Fn(u64) -> u64 + use<>, CallError> {
        let states =
            self.0.iter().map(|group| group.read(Registers::clone)).collect::<Result<Vec<_>, _>>()?;
        Ok(move |register: u64| states[position(register, states.len())].value(register))
    }
}

/// Returns the index of the group that owns `register`.
fn position(register: u64, groups: usize) -> usize {
    usize::try_from(register).unwrap_or_default() % groups
}

/// One of the clients.
pub(crate) struct Worker {
    number: u64,
    groups: Groups,
    random: Pcg64,
    written: u64,
    acknowledged: u64,
}

/// The outcome of a call.
enum Outcome {
    Answered(u64),
    /// The call definitely did not take effect.
    Rejected,
    /// The call may have taken effect, or may do so later.
    Unknown,
}

impl Worker {
    /// Creates the client with this number, which begins with 1.
    pub(crate) fn new(number: u64, groups: Groups, seed: u64) -> Self {
        let random = Pcg64::seed_from_u64(seed.wrapping_mul(31).wrapping_add(number));
        Self { number, groups, random, written: 0, acknowledged: 0 }
    }

    /// Returns how many of its writes were acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Writes and reads these registers until `stop` is set, or until an error that no healthy server returns. `now`
    /// returns the time of a clock that all clients share. Sets `has_written` when a write is acknowledged.
    pub(crate) fn work(
        &mut self,
        registers: &[u64],
        now: impl Fn() -> Duration,
        has_written: &AtomicBool,
        stop: &AtomicBool,
    ) -> Result<Record, CallError> {
        let mut record = Record::new();
        let client = usize::try_from(self.number).unwrap_or_default();
        while !stop.load(Ordering::Relaxed) {
            let register = registers[self.random.random_range(0..registers.len())];
            let call = now();
            let operation = if self.random.random_ratio(1, 4) {
                match outcome(self.groups.of(register).query(Query::Read { register }))? {
                    Outcome::Answered(seen) => Operation::answered(client, call, now(), Action::Read(seen)),
                    // A read without an answer is left out of the history.
                    Outcome::Rejected | Outcome::Unknown => continue,
                }
            } else {
                self.written += 1;
                // No other write uses the same number.
                let value = self.number << 40 | self.written;
                match outcome(self.groups.of(register).call(Command::Swap { register, value }))? {
                    Outcome::Answered(old) => {
                        self.acknowledged += 1;
                        has_written.store(true, Ordering::Relaxed);
                        Operation::answered(client, call, now(), Action::Swap { value, old: Some(old) })
                    }
                    Outcome::Unknown => Operation::pending(client, call, Action::Swap { value, old: None }),
                    Outcome::Rejected => continue,
                }
            };
            record.push((register, operation));
        }
        Ok(record)
    }
}

/// Returns the outcome of a call, or an error that no healthy server returns.
fn outcome(result: Result<u64, CallError>) -> Result<Outcome, CallError> {
    match result {
        Ok(number) => Ok(Outcome::Answered(number)),
        Err(CallError::Rejected(_) | CallError::Unreachable(_) | CallError::ReadTimedOut(_)) => {
            Ok(Outcome::Rejected)
        }
        Err(CallError::TimedOut | CallError::Unknown(_)) => Ok(Outcome::Unknown),
        Err(error) => Err(error),
    }
}
