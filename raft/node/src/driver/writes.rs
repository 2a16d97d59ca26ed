//! Tracks write jobs and the `Ready`s waiting for them, and handles full storage.
//!
//! While the storage is full, the node rejects commands and periodically checks for free space. Reads,
//! elections and membership changes continue.

use std::{collections::VecDeque, io, mem, sync::Arc};

use super::context::Context;
use crate::{
    consensus::{HardState, RawNode, Ready},
    health::{Kind, raise},
    util::resource_errors::lacks_descriptor,
    writer::{WriteJob, WriteReport},
};

/// Maximum backoff, in ticks, between attempts to reclaim space. Each attempt may write up to a full log
/// segment.
const WAIT_MAX: u64 = 64;

#[derive(Default)]
pub(crate) struct Writes {
    /// Jobs to send to the writer, in order.
    pub(crate) jobs: Vec<WriteJob>,
    /// Numbers of the `Ready`s being written, oldest first, each with whether it needs an fsync. A `Ready`
    /// that needs none waits only for its predecessors.
    pub(super) pending: VecDeque<(u64, bool)>,
    /// The number of the `Ready` in the writer's last report.
    pub(super) reported: u64,
    /// The number of the last `Ready` that is durable.
    pub(crate) persisted: u64,
    /// A commit index update that need not be durable. Deferred until the next durable write or
    /// [`sync_commit_index`](Self::sync_commit_index).
    unwritten: Option<HardState>,
    /// The number of ticks since the last write.
    idle_ticks: u64,
    /// The number of ticks that the write in progress has taken so far.
    current_write_ticks: u64,
    /// The number of ticks that the last finished write took.
    last_write_ticks: u64,
    /// Whether to defer writes that only update the commit index, to avoid waking another thread.
    pub(super) defers_commit_writes: bool,
    /// See [`Options::sync_commit_index`](crate::Options::sync_commit_index).
    syncs_commit_index: bool,
    /// `None` while the storage has free space.
    out_of_space: Option<OutOfSpace>,
}

struct OutOfSpace {
    /// The reason from the writer's last report.
    reason: Arc<io::Error>,
    /// The number of attempts to free space.
    attempts: usize,
    /// The tick of the next attempt. `wait` is the backoff that precedes it.
    next_attempt: u64,
    wait: u64,
}

impl Writes {
    pub(super) fn new(defers_commit_writes: bool, syncs_commit_index: bool) -> Self {
        Self { defers_commit_writes, syncs_commit_index, ..Self::default() }
    }

    /// Moves the snapshot, entries and hard state of `ready` into a write job.
    pub(crate) fn write(&mut self, ready: &mut Ready) {
        debug_assert!(
            self.pending.back().map_or(self.persisted, |(last, _)| *last) < ready.number,
            "Ready numbers must increase"
        );
        match self.pending.back_mut() {
            // Coalesce `Ready`s that wait for the same write, so that memory stays bounded while the disk is
            // full or slow.
            Some((last, false)) if !ready.must_sync => *last = ready.number,
            Some(_) | None => self.pending.push_back((ready.number, ready.must_sync)),
        }
        let postponed = self.unwritten.take();
        let hard_state = ready.hard_state.or(postponed);
        // `pending` recorded only `ready.must_sync`, so nothing waits for an fsync that only persists the
        // commit index.
        let must_sync = ready.must_sync || (self.syncs_commit_index && hard_state.is_some());
        if must_sync || (hard_state.is_some() && !self.defers_commit_writes) {
            self.jobs.push(WriteJob::Write(Box::new(Ready {
                number: ready.number,
                snapshot: ready.snapshot.take(),
                entries: mem::take(&mut ready.entries),
                hard_state,
                must_sync,
                ..Ready::default()
            })));
            self.idle_ticks = 0;
        } else {
            self.unwritten = hard_state;
        }
    }

    /// Queues a job that installs a snapshot. The latest commit index must be durable first.
    pub(super) fn compact(&mut self, job: WriteJob) {
        self.sync_commit_index();
        self.jobs.push(job);
    }

    /// Persists a deferred commit index after two election timeouts without a write. An earlier fsync could
    /// delay a vote.
    pub(super) fn on_tick(&mut self, context: &Context) {
        if !self.pending.is_empty() && !self.is_full() {
            self.current_write_ticks += 1;
        }
        self.idle_ticks += 1;
        if self.idle_ticks >= 2 * context.election_ticks {
            self.sync_commit_index();
        }
    }

    /// Queues a durable write of the deferred commit index. Raft does not require this, but if the majority
    /// is lost, a restarted node can export only the entries that it knows to be committed.
    pub(crate) fn sync_commit_index(&mut self) {
        if let Some(hard_state) = self.unwritten.take() {
            let ready = Ready { hard_state: Some(hard_state), must_sync: true, ..Ready::default() };
            self.jobs.push(WriteJob::Write(Box::new(ready)));
        }
    }

    /// Removes the `Ready`s that are complete now that all writes up to number `written` are durable. Returns
    /// the last removed number.
    pub(crate) fn take_persisted(&mut self, written: u64) -> Option<u64> {
        let done =
            self.pending.iter().take_while(|(number, must_sync)| *number <= written || !must_sync).count();
        let (last, _) = self.pending.drain(..done).next_back()?;
        self.persisted = last;
        Some(last)
    }

    /// Returns whether the write in progress is taking so long that a leader would step down.
    pub(super) const fn is_stalled(&self, context: &Context) -> bool {
        self.current_write_ticks >= context.stall_ticks()
    }

    /// Updates the counters from a writer report, and records whether the storage is full.
    pub(crate) fn on_report(&mut self, report: &mut WriteReport, raw: &mut RawNode, context: &mut Context) {
        self.reported = report.number;
        context.counters.readys_written += report.readys;
        context.counters.entries_written += report.entries;
        context.counters.syncs += report.syncs;
        if report.syncs > 0 {
            self.last_write_ticks = mem::take(&mut self.current_write_ticks);
        }
        if let Some(reason) = report.out_of_space.take() {
            raw.set_storage_full(true);
            let first = OutOfSpace { reason: Arc::clone(&reason), attempts: 0, next_attempt: 0, wait: 0 };
            let full = self.out_of_space.get_or_insert(first);
            full.reason = reason;
            full.warn(context);
        } else if self.is_full() {
            self.out_of_space = None;
            raw.set_storage_full(false);
            context.conditions.clear(Kind::DiskFull);
        }
    }

    /// If the storage is full and the exponential backoff has elapsed, tells the writer to reclaim space.
    /// Returns the attempt number.
    pub(super) fn retry_if_full(&mut self, context: &Context) -> Option<usize> {
        let full = self.out_of_space.as_mut()?;
        if context.now() < full.next_attempt {
            return None;
        }
        full.attempts += 1;
        full.wait = (2 * full.wait).clamp(1, WAIT_MAX);
        full.next_attempt = context.now() + full.wait;
        full.warn(context);
        self.jobs.push(WriteJob::ReclaimSpace);
        Some(full.attempts)
    }

    /// Returns how many `Ready`s are waiting.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether the current or the last write has taken longer than an election timeout.
    pub(super) fn are_slow(&self, context: &Context) -> bool {
        self.current_write_ticks.max(self.last_write_ticks) > context.election_ticks
    }

    pub(super) const fn is_full(&self) -> bool {
        self.out_of_space.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.jobs.is_empty() && !self.is_full()
    }
}

impl OutOfSpace {
    fn warn(&self, context: &Context) {
        let conditions = &context.conditions;
        let error = &self.reason;
        if lacks_descriptor(error) {
            raise!(
                conditions,
                Kind::DiskFull,
                "this process is out of file descriptors, so this node rejects commands ({error}); raise \
                 `ulimit -n`"
            );
        } else {
            raise!(
                conditions,
                Kind::DiskFull,
                "the disk is full, so this node rejects commands ({error}); free some space"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(number: u64, must_sync: bool) -> Ready {
        Ready { number, must_sync, ..Ready::default() }
    }

    fn writes(readys: &[(u64, bool)]) -> Writes {
        let mut writes = Writes::default();
        readys.iter().for_each(|(number, must_sync)| writes.write(&mut ready(*number, *must_sync)));
        writes
    }

    #[test]
    fn ready_without_sync_waits_only_for_earlier_readys_that_need_one() {
        let mut writes = writes(&[(1, false), (2, true), (3, false), (4, true), (5, false)]);
        assert_eq!(writes.take_persisted(0), Some(1));
        assert_eq!(writes.take_persisted(1), None);
        assert_eq!(writes.take_persisted(2), Some(3));
        assert_eq!(writes.take_persisted(4), Some(5));
    }

    #[test]
    fn readys_that_wait_for_the_same_write_are_coalesced() {
        let mut writes = writes(&[(1, true)]);
        (2..100).for_each(|number| writes.write(&mut ready(number, false)));
        assert_eq!(writes.len(), 2);
        assert_eq!(writes.take_persisted(1), Some(99));
    }

    #[test]
    fn one_persisted_report_can_cover_several_readys() {
        let mut writes = writes(&[(1, true), (2, true), (4, true)]);
        assert_eq!(writes.take_persisted(3), Some(2));
        assert_eq!(writes.len(), 1);
    }
}
