//! Cluster-wide unique 64-bit IDs that are roughly time-ordered and generated without contacting a server.
//!
//! **The hard part** is unreliable clocks. A Snowflake ID consists of a timestamp, a worker number and a
//! counter. If a worker's clock jumps backward, or the worker restarts within the same millisecond, it
//! generates duplicate IDs. Here, a worker leases a range of **timestamps** along with its worker number, and
//! that combination is never leased again. IDs are therefore unique even if the clock is wrong. When the
//! clock moves outside the leased range, the worker just leases another one.
//!
//! A cluster restored from a backup does not know about the latest leases. To avoid reissuing them, only past
//! timestamps are leased, and each epoch starts at the server's wall-clock time. This is the only place that
//! relies on a clock: the server's must not be behind.

use std::{ops::Range, time::Duration};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// An ID has a 41-bit millisecond timestamp (enough for 69 years), a 10-bit worker number and a 12-bit
/// per-millisecond counter.
const WORKER_BITS: u32 = 10;
const COUNTER_BITS: u32 = 12;

/// The origin of ID timestamps: the start of 2026, as Unix time in milliseconds.
const ORIGIN_MS: u64 = 1_767_225_600_000;

/// The state machine, which tracks the leased timestamps.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ids {
    now: Duration,
    /// Start of the current epoch. New leases never include earlier timestamps.
    epoch_began: Duration,
    lease: Duration,
    /// End of the last leased timestamp range, indexed by worker number.
    leased_ms: Vec<u64>,
    next_number: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Leases a worker number and a timestamp range.
    Lease,
    /// Allocates this many consecutive numbers, such as invoice numbers. Any that the caller does not use
    /// become gaps. After a restore, numbering resumes from the value in the backup.
    Numbers(u32),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The new lease, or `None` if no timestamp range is currently available.
    Lease(Option<Lease>),
    Numbers(Range<u64>),
}

/// The right to generate IDs with a given worker number and timestamp range.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    worker: u64,
    stamps_ms: Range<u64>,
}

impl Ids {
    /// Creates the state machine. A worker needs a new lease about once per `lease`. If it crashes, its
    /// worker number stays unused for the same duration.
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

    /// `epoch` is at least the Unix time in milliseconds at which the cluster was created or restored.
    fn begin_epoch(&mut self, epoch: u64) {
        self.now = self.now.max(Duration::from_millis(epoch.saturating_sub(ORIGIN_MS)));
        self.epoch_began = self.now;
    }

    /// IDs embed log time, which is monotonic and does not depend on correct clocks. Log time stops while
    /// there is no leader, so IDs from before and after an election may be out of order by up to one lease
    /// duration.
    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
    }

    fn query(&self, (): ()) {}
}

/// [`Ids`], or a test variant with an injected bug.
pub(crate) trait AnyIds: Replicated<Command = Command, Reply = Reply> {}

impl<S: Replicated<Command = Command, Reply = Reply>> AnyIds for S {}

/// Generates IDs from a single lease.
#[derive(Clone)]
pub(crate) struct Generator {
    lease: Lease,
    /// The next timestamp (high bits) and counter (low bits). Strictly increasing, so IDs are unique.
    next: u64,
}

impl Generator {
    pub(crate) fn new(lease: Lease) -> Self {
        Self { next: lease.stamps_ms.start << COUNTER_BITS, lease }
    }

    /// Returns a new ID, or `None` if the lease is exhausted. `elapsed` is the time since the lease was
    /// requested, measured with any clock.
    pub(crate) fn next(&mut self, elapsed: Duration) -> Option<u64> {
        let Range { start, end } = self.lease.stamps_ms;
        let now = start.saturating_add(milliseconds(elapsed)).min(end);
        // If the clock jumps backward or the counter overflows within a millisecond, IDs run ahead of the
        // clock.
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

/// A worker that generates IDs. It contacts the cluster only when it needs a new lease.
#[derive(Clone, Default)]
pub(crate) struct Worker {
    /// The generator for the current lease, and when that lease was requested.
    leased: Option<(Generator, Duration)>,
}

impl Worker {
    /// Returns a new ID. `clock` may be any clock, even one that jumps.
    ///
    /// # Errors
    /// Fails if the cluster does not respond. It is safe to retry.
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
            // Read the clock before the request. Otherwise a delayed response would make the IDs lag behind.
            let since = clock();
            if let Reply::Lease(Some(lease)) = ids.call(Command::Lease)? {
                self.leased = Some((Generator::new(lease), since));
            } else {
                // The cluster is new, or all worker numbers are in use.
                ids.sleep(Duration::from_millis(100));
            }
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
