//! A client that writes and reads registers, and records the answers.

use std::{
    fmt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use linearizability::Operation;
use quorate::typed::CallError;
use rand::{Rng, SeedableRng as _};
use rand_pcg::Pcg64;

use crate::{
    history::{Action, Record},
    placement::Placement,
    registers::Command,
};

/// One of the clients.
pub struct Worker {
    number: u64,
    placement: Placement,
    random: Pcg64,
    written: u64,
    acknowledged: u64,
    failed: u64,
}

/// An error that no healthy server returns.
#[derive(Debug)]
pub struct Finding(CallError);

impl Worker {
    /// Creates the client with this number, which begins with 1. It uses the cluster of these servers, and its groups.
    /// No call takes longer than `timeout`.
    #[must_use]
    pub fn new(number: u64, servers: &[String], groups: u64, seed: u64, timeout: Duration) -> Self {
        let placement = Placement::of(servers, groups, timeout);
        let random = Pcg64::seed_from_u64(seed.wrapping_mul(31).wrapping_add(number));
        Self { number, placement, random, written: 0, acknowledged: 0, failed: 0 }
    }

    /// Returns how many of its writes were acknowledged.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns how many of its writes and reads have ended with an error.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failed
    }

    /// Writes and reads these registers until it is told to stop. `now` returns the time of a clock that all clients
    /// share. Sets `has_written` when a write is acknowledged.
    ///
    /// # Errors
    /// Returns a [`Finding`], and stops.
    pub fn work(
        &mut self,
        registers: &[u64],
        now: impl Fn() -> Duration,
        has_written: &AtomicBool,
        stop: &AtomicBool,
    ) -> Result<Record, Finding> {
        let mut record = Record::new();
        while !stop.load(Ordering::Relaxed) {
            let register = registers[self.random.random_range(0..registers.len())];
            let call = now();
            let client = usize::try_from(self.number).unwrap_or_default();
            let operation = if self.random.random_ratio(1, 4) {
                // A read without an answer is left out of the history.
                let seen = no_effect(self.placement.query(register))?;
                seen.map(|seen| Operation::answered(client, call, now(), Action::Read(seen)))
            } else {
                self.written += 1;
                // No other write uses the same number.
                let value = self.number << 40 | self.written;
                match self.write(register, value)? {
                    Some(Ok(old)) => {
                        self.acknowledged += 1;
                        has_written.store(true, Ordering::Relaxed);
                        let action = Action::Swap { value, old: Some(old) };
                        Some(Operation::answered(client, call, now(), action))
                    }
                    Some(Err(_)) => Some(Operation::pending(client, call, Action::Swap { value, old: None })),
                    None => None,
                }
            };
            self.failed += u64::from(operation.as_ref().is_none_or(|operation| operation.answer.is_none()));
            record.extend(operation.map(|operation| (register, operation)));
        }
        Ok(record)
    }

    /// Returns the number that was replaced, or an error if the outcome is unknown. Returns `None` if the write
    /// certainly has not taken effect.
    fn write(&self, register: u64, value: u64) -> Result<Option<Result<u64, CallError>>, Finding> {
        outcome(self.placement.client(register).call(Command::Swap { register, value }))
    }
}

/// Returns the outcome of a write.
fn outcome(result: Result<u64, CallError>) -> Result<Option<Result<u64, CallError>>, Finding> {
    match result {
        Ok(old) => Ok(Some(Ok(old))),
        Err(CallError::NotAccepted(_) | CallError::Unreachable(_)) => Ok(None),
        Err(error @ (CallError::TimedOut | CallError::Unknown(_))) => Ok(Some(Err(error))),
        Err(error) => Err(Finding(error)),
    }
}

/// Returns the result of a read, if there is any.
fn no_effect(result: Result<u64, CallError>) -> Result<Option<u64>, Finding> {
    Ok(outcome(result)?.and_then(Result::ok))
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a client was told: {}", self.0)
    }
}
