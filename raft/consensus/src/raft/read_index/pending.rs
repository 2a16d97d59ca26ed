//! The reads that are in progress on a node.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use crate::{
    config::Config,
    raft::retransmission::RetransmissionTimer,
    ready::{Read, ReadId, ReadOutcome, Ready, Verification},
    types::{LogIndex, NodeId, Tick},
};

/// A leader's pending reads, both local and forwarded.
#[derive(Default)]
pub(crate) struct LeaderReads {
    /// The latest heartbeat round in this term. An acknowledgment confirms only reads that started before its
    /// round was sent.
    round: u64,
    /// Whether the latest round has not been sent yet, so that more reads can join it.
    is_open: bool,
    /// Reads waiting for a heartbeat round, oldest first.
    waiting: VecDeque<WaitingRead>,
    /// Reads that wait until the first entry of the term is committed, oldest first.
    early: VecDeque<SentRead>,
    /// Rounds that could give the leader a lease, with the ticks in which they were sent, oldest first.
    lease_rounds: VecDeque<(u64, Tick)>,
    /// The send time of the latest round that a quorum acknowledged.
    lease_since: Option<Tick>,
}

/// A read request and the tick at which the leader received it.
pub(crate) struct SentRead {
    pub(crate) reader: Reader,
    /// Whether the requester is another node that followed this leader when the read started.
    pub(crate) follows: bool,
    pub(crate) since: Tick,
}

/// A read waiting for a quorum to acknowledge its heartbeat round.
pub(crate) struct WaitingRead {
    round: u64,
    pub(crate) index: LogIndex,
    pub(crate) asked: SentRead,
}

/// Where the read comes from: a client of this node, or another node.
pub(crate) enum Reader {
    Here(ReadId),
    /// A local leadership check.
    Verification(ReadId),
    At(NodeId, Bytes),
}

impl LeaderReads {
    /// The number of reads that are in progress.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.early.len()
    }

    /// Defers a read until the term's first entry is committed.
    pub(crate) fn wait_for_first_commit(&mut self, asked: SentRead) {
        debug_assert!(
            self.waiting.is_empty(),
            "{} reads joined a heartbeat round before the term's first commit",
            self.waiting.len()
        );
        self.early.push_back(asked);
    }

    pub(crate) fn has_early(&self) -> bool {
        !self.early.is_empty()
    }

    pub(crate) fn take_early(&mut self) -> VecDeque<SentRead> {
        core::mem::take(&mut self.early)
    }

    pub(crate) fn join_round(&mut self, asked: SentRead, index: LogIndex) {
        if !self.is_open {
            self.round += 1;
            self.is_open = true;
        }
        if let Some(before) = self.waiting.back() {
            debug_assert!(before.index <= index, "read index regressed from {} to {index}", before.index);
        }
        self.waiting.push_back(WaitingRead { round: self.round, index, asked });
    }

    /// The latest heartbeat round.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Marks the latest round as sent, so that later reads start a new one.
    pub(crate) fn close_round(&mut self) {
        self.is_open = false;
    }

    /// Whether a read or the lease is waiting for heartbeat responses.
    pub(crate) fn awaits_answers(&self) -> bool {
        !self.waiting.is_empty() || !self.lease_rounds.is_empty()
    }

    /// Pops the next confirmed read, given that a quorum has acknowledged `round`.
    pub(crate) fn take_confirmed(&mut self, round: u64) -> Option<WaitingRead> {
        self.waiting.front().filter(|read| read.round <= round)?;
        self.waiting.pop_front()
    }

    /// Removes and returns the next read that has waited for more than `timeout` ticks.
    pub(crate) fn take_overdue(&mut self, now: Tick, timeout: u32) -> Option<SentRead> {
        if self.early.front().is_some_and(|asked| now > asked.since + timeout) {
            return self.early.pop_front();
        }
        self.waiting.front().filter(|read| now > read.asked.since + timeout)?;
        self.waiting.pop_front().map(|read| read.asked)
    }

    pub(crate) fn lease_since(&self) -> Option<Tick> {
        self.lease_since
    }

    /// Expires the lease. Delayed responses to earlier heartbeats do not renew it.
    pub(crate) fn expire_lease(&mut self) {
        self.lease_since = None;
        self.lease_rounds.clear();
    }

    /// Starts a round that can renew the lease. With leases, every heartbeat round is numbered, even if no
    /// read is waiting.
    pub(crate) fn begin_lease_round(&mut self, now: Tick) {
        if !self.is_open {
            self.round += 1;
        }
        if let Some((before, sent)) = self.lease_rounds.back() {
            debug_assert!(*before <= self.round, "heartbeat round regressed from {before} to {}", self.round);
            debug_assert!(*sent <= now, "heartbeat send time regressed from {sent:?} to {now:?}");
        }
        self.lease_rounds.push_back((self.round, now));
    }

    pub(crate) fn confirm_lease(&mut self, confirmed: u64) {
        while let Some((_, sent)) =
            self.lease_rounds.front().copied().filter(|(round, _)| *round <= confirmed)
        {
            self.lease_rounds.pop_front();
            debug_assert!(
                self.lease_since <= Some(sent),
                "lease start regressed from {:?} to {sent:?}",
                self.lease_since
            );
            self.lease_since = Some(sent);
        }
    }

    /// Checks that reads are ordered by round, and that none waits for a future round.
    pub(crate) fn check(&self, now: Tick) {
        let Self { waiting, early, round, .. } = self;
        // Deferred reads join a round before any new read does.
        let is_either = waiting.is_empty() || early.is_empty();
        assert!(
            is_either,
            "{} reads are in a heartbeat round while {} still wait for the first commit",
            waiting.len(),
            early.len()
        );
        assert!(
            self.lease_since <= Some(now),
            "lease started in the future: {:?} > {now:?}",
            self.lease_since
        );
        let (Some(first), Some(last)) = (waiting.front(), waiting.back()) else { return };
        assert!(
            first.round <= last.round,
            "reads are out of order: round {} precedes round {}",
            first.round,
            last.round
        );
        assert!(last.round <= *round, "read waits for round {}, but the latest is {round}", last.round);
        assert!(first.asked.since <= now, "read started in the future: {:?} > {now:?}", first.asked.since);
    }

    pub(crate) fn has_unsent_round(&self) -> bool {
        // An open round with no waiting reads need not be sent. This happens in a single-node cluster, where
        // reads are confirmed immediately.
        self.is_open && !self.waiting.is_empty()
    }

    /// The encoded round number, which heartbeats carry and followers echo.
    pub(crate) fn echo(&self) -> Bytes {
        if self.round == 0 { Bytes::new() } else { Bytes::copy_from_slice(&self.round.to_be_bytes()) }
    }

    /// The origins of all pending reads.
    pub(crate) fn readers(&self) -> impl Iterator<Item = &Reader> {
        self.waiting.iter().map(|read| &read.asked).chain(&self.early).map(|asked| &asked.reader)
    }
}

/// Pending reads from local clients.
#[derive(Default)]
pub(crate) struct PendingReads {
    next: u64,
    /// Reads forwarded to the leader, oldest first.
    asked: VecDeque<AskedRead>,
    /// Confirmed reads, sorted by read index. Each waits until a `Ready` has dispatched the entry at its
    /// index.
    confirmed: VecDeque<(LogIndex, ReadId)>,
    ended: Vec<Read>,
    verifications: Vec<Verification>,
    timer: RetransmissionTimer,
}

/// A read forwarded to the leader.
#[derive(Clone, Copy)]
struct AskedRead {
    id: ReadId,
    since: Tick,
}

impl PendingReads {
    /// `next` derives from the seed, so that read IDs are not reused after a restart.
    pub(crate) fn starting_at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    pub(crate) fn next_id(&mut self) -> ReadId {
        let id = ReadId(self.next);
        self.next = self.next.wrapping_add(1);
        id
    }

    /// The number of reads awaiting the leader's response.
    pub(crate) fn len(&self) -> usize {
        self.asked.len()
    }

    pub(crate) fn wait(&mut self, id: ReadId, now: Tick) {
        if let Some(AskedRead { id: before, since }) = self.asked.back() {
            debug_assert!(
                *since <= now,
                "{id:?} started at {now:?}, before its predecessor {before:?} at {since:?}"
            );
            debug_assert!(*before != id, "duplicate read ID {id:?}");
        }
        self.timer.restart(now);
        self.asked.push_back(AskedRead { id, since: now });
    }

    /// The number of reads that wait for entries.
    pub(crate) fn confirmed_len(&self) -> usize {
        self.confirmed.len()
    }

    /// Returns the ID for a new request on behalf of all forwarded reads, if the response is overdue.
    pub(crate) fn take_retry(&mut self, config: &Config, now: Tick) -> Option<ReadId> {
        let is_due = !self.asked.is_empty() && self.timer.expire(now, config, 0);
        if is_due { Some(self.next_id()) } else { None }
    }

    /// Removes the oldest forwarded read, if it had started when `request` was sent.
    pub(crate) fn take_answered(&mut self, request: ReadId, now: Tick) -> Option<ReadId> {
        let AskedRead { id, since } = *self.asked.front()?;
        // IDs wrap around, so compare their distances from the read. This also rules out requests from before
        // a restart.
        let is_answered = request.0.wrapping_sub(id.0) < self.next.wrapping_sub(id.0);
        if !is_answered {
            return None;
        }
        self.asked.pop_front();
        self.timer.on_response(since, now);
        Some(id)
    }

    /// Confirms a read at `index`. `dispatched` is the last entry that earlier `Ready`s passed to the state
    /// machine.
    pub(crate) fn confirm(&mut self, id: ReadId, index: LogIndex, dispatched: LogIndex) {
        let position = self.confirmed.partition_point(|(other, _)| *other <= index);
        self.confirmed.insert(position, (index, id));
        self.release(dispatched);
    }

    /// Completes the reads whose index is at most `dispatched`. Returns whether there were any.
    #[inline]
    pub(crate) fn release(&mut self, dispatched: LogIndex) -> bool {
        // This is called for every `Ready`, and usually no read waits.
        if self.confirmed.is_empty() {
            return false;
        }
        let count = self.confirmed.partition_point(|(index, _)| *index <= dispatched);
        let released = self.confirmed.drain(..count);
        self.ended.extend(released.map(|(index, id)| Read { id, outcome: ReadOutcome::At(index) }));
        count > 0
    }

    pub(crate) fn end_verification(&mut self, id: ReadId, is_confirmed: bool) {
        self.verifications.push(Verification { id, is_confirmed });
    }

    /// Fails a read that this node was handling as leader.
    pub(crate) fn lose(&mut self, reader: &Reader) {
        match *reader {
            Reader::Here(id) => self.ended.push(Read { id, outcome: ReadOutcome::Lost }),
            Reader::Verification(id) => self.end_verification(id, false),
            // The requesting node fails the read on its own.
            Reader::At(..) => {}
        }
    }

    /// Fails all reads after a leader or term change: no response will arrive, and the entries they wait for
    /// may never arrive either.
    pub(crate) fn lose_all(&mut self) {
        self.lose_asked_if(|_| true);
        for (_, id) in core::mem::take(&mut self.confirmed) {
            self.ended.push(Read { id, outcome: ReadOutcome::Lost });
        }
    }

    pub(crate) fn tick(&mut self, now: Tick, timeout: u32) {
        self.lose_asked_if(|since| now > since + timeout);
    }

    /// Fails forwarded reads, oldest first, while `is_lost` holds for their start tick.
    fn lose_asked_if(&mut self, is_lost: impl Fn(Tick) -> bool) {
        while let Some(AskedRead { id, .. }) = self.asked.front().copied().filter(|read| is_lost(read.since))
        {
            self.asked.pop_front();
            self.ended.push(Read { id, outcome: ReadOutcome::Lost });
        }
    }

    #[inline]
    pub(crate) fn has_ended(&self) -> bool {
        !self.ended.is_empty() || !self.verifications.is_empty()
    }

    pub(crate) fn take_ended(&mut self, ready: &mut Ready) {
        ready.reads.append(&mut self.ended);
        ready.verifications.append(&mut self.verifications);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sole_voter_accumulates_no_lease_rounds() {
        use crate::{Config, MemStorage, RawNode, StorageWriter as _, discard_logger};
        let mut storage = MemStorage::with_voters([NodeId(1)]);
        let config = Config { lease_reads: true, ..Config::new(NodeId(1)) };
        let mut node = RawNode::with_seed(config, storage.reader(), discard_logger(), 1).unwrap();
        for _ in 0..100 {
            node.tick();
            while node.has_ready() {
                let ready = node.ready().unwrap();
                storage.write(&ready).unwrap();
                node.advance(ready);
            }
        }
        assert_eq!(node.raft.role.as_leader().unwrap().reads.lease_rounds.len(), 0);
    }

    #[test]
    fn read_is_released_once_when_its_entry_is_dispatched() {
        let mut reads =
            PendingReads { confirmed: [(LogIndex(5), ReadId(1))].into(), ..PendingReads::default() };
        assert_eq!([4, 5, 6].map(|index| reads.release(LogIndex(index))), [false, true, false]);
    }
}
