//! 64-bit ids that are unique in the whole cluster, roughly ordered by time, and need no request to a server.
//!
//! **The difficult part** are wrong clocks. Such an id usually consists of the time, the number of a worker,
//! and a counter (Snowflake ids). If the clock of a worker jumps back, or if a worker restarts within the
//! same millisecond, it generates the same ids again. Here, a worker leases a range of **timestamps**
//! together with its number, and no other worker ever gets the same ones. So the ids are unique even if the
//! clock is wrong. If the clock leaves the leased range, the worker only has to lease another one.
//!
//! A cluster that is restored from a backup does not know the latest leases. So only timestamps in the past
//! are leased, and each epoch begins with the time of the server's clock. Only for this, that clock must not
//! be behind.

use std::{ops::Range, time::Duration};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// An id has 41 bits for the time in milliseconds, which is enough for 69 years, 10 bits for the worker's
/// number, and 12 bits for a counter within the millisecond.
const WORKER_BITS: u32 = 10;
const COUNTER_BITS: u32 = 12;

/// The timestamps count from the beginning of 2026, which is this many milliseconds after 1970.
const ORIGIN_MS: u64 = 1_767_225_600_000;

/// The replicated state: which timestamps were leased.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ids {
    now: Duration,
    /// No earlier timestamps are leased.
    epoch_began: Duration,
    lease: Duration,
    /// For each worker's number, the end of the timestamps that were leased.
    leased_ms: Vec<u64>,
    next_number: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Leases a worker's number with a range of timestamps.
    Lease,
    /// Returns this many consecutive numbers, for example for invoices. If the caller does not use all of
    /// them, there are gaps. After a restore, they continue from the backup.
    Numbers(u32),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// `None` if no timestamps are free at the moment.
    Lease(Option<Lease>),
    Numbers(Range<u64>),
}

/// The permission to generate ids with this worker's number and these timestamps.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    worker: u64,
    stamps_ms: Range<u64>,
}

impl Ids {
    /// A worker needs a new lease after about this time. If it crashes, its number stays unused for as long.
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            now: Duration::ZERO,
            epoch_began: Duration::ZERO,
            lease,
            leased_ms: vec![0; 1 << WORKER_BITS],
            next_number: 1,
        }
    }
}

impl Replicated for Ids {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Lease => {
                let from = milliseconds(self.now.saturating_sub(self.lease).max(self.epoch_began));
                let until = milliseconds(self.now);
                let free =
                    (0..).zip(&mut self.leased_ms).find(|(_, leased)| **leased <= from && from < until);
                Reply::Lease(free.map(|(worker, leased)| {
                    *leased = until;
                    Lease { worker, stamps_ms: from..until }
                }))
            }
            Command::Numbers(count) => {
                let first = self.next_number;
                self.next_number = first.saturating_add(count.into());
                Reply::Numbers(first..self.next_number)
            }
        }
    }

    /// An epoch is the time in milliseconds at which the cluster was created or restored, or greater.
    fn begin_epoch(&mut self, epoch: u64) {
        self.now = self.now.max(Duration::from_millis(epoch.saturating_sub(ORIGIN_MS)));
        self.epoch_began = self.now;
    }

    /// The ids contain the time of the log. It never goes back, and does not depend on correct clocks. It
    /// stands still while there is no leader, so the ids from before and after an election may be out of
    /// order, by at most the length of a lease.
    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
    }

    fn query(&self, (): ()) {}
}

/// [`Ids`], or a variant with a planted bug in the tests.
pub(crate) trait AnyIds: Replicated<Command = Command, Reply = Reply> {}

impl<S: Replicated<Command = Command, Reply = Reply>> AnyIds for S {}

/// Generates the ids of one lease.
#[derive(Clone)]
pub(crate) struct Generator {
    lease: Lease,
    /// The next timestamp, followed by the counter. This only grows, so no id is generated twice.
    next: u64,
}

impl Generator {
    pub(crate) fn new(lease: Lease) -> Self {
        Self { next: lease.stamps_ms.start << COUNTER_BITS, lease }
    }

    /// Returns a new id, or `None` if another lease is needed. `elapsed` is the time since the lease was
    /// requested, measured with any clock.
    pub(crate) fn next(&mut self, elapsed: Duration) -> Option<u64> {
        let Range { start, end } = self.lease.stamps_ms;
        let now = start.saturating_add(milliseconds(elapsed)).min(end);
        // If the clock has gone back, or if too many ids are generated in a millisecond, the ids run ahead of
        // the clock.
        let next = self.next.max(now << COUNTER_BITS);
        let stamp = next >> COUNTER_BITS;
        let counter = next % (1 << COUNTER_BITS);
        if stamp >= end {
            return None;
        }
        self.next = next + 1;
        Some(((stamp << WORKER_BITS | self.lease.worker) << COUNTER_BITS) | counter)
    }
}

/// A worker that generates ids. It only calls the cluster when it needs another lease.
#[derive(Clone, Default)]
pub(crate) struct Worker {
    /// The generator of the current lease, and the time at which that lease was requested.
    leased: Option<(Generator, Duration)>,
}

impl Worker {
    /// Returns a new id. `clock` may be any clock, even one that jumps.
    ///
    /// # Errors
    /// If the cluster does not answer. Call it again.
    pub(crate) fn next_id<S: AnyIds>(
        &mut self,
        ids: &impl GroupApi<S>,
        clock: impl Fn() -> Duration,
    ) -> Result<u64, CallError> {
        loop {
            if let Some((generator, since)) = &mut self.leased
                && let Some(id) = generator.next(clock().saturating_sub(*since))
            {
                return Ok(id);
            }
            // This is taken before the request. If the answer arrives late, a later time would make the ids
            // lag behind.
            let since = clock();
            if let Reply::Lease(Some(lease)) = ids.call(Command::Lease)? {
                self.leased = Some((Generator::new(lease), since));
            } else {
                // The cluster is new, or all workers' numbers are in use.
                ids.sleep(Duration::from_millis(100));
            }
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
