//! The reads that are in progress on a node.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::Bytes;

use crate::{
    ready::{Read, ReadId, ReadOutcome, Ready, Verification},
    types::{LogIndex, NodeId, Tick},
};

/// The reads that a leader handles, its own and those of followers.
#[derive(Default)]
pub(crate) struct LeaderReads {
    /// The number of the latest round of heartbeats in this term. An answer to a round confirms all reads
    /// that began before the round was sent, and none that began later.
    round: u64,
    /// Whether the latest round has not been sent yet, so that more reads can join it.
    is_open: bool,
    /// In the order of their rounds, oldest first.
    waiting: VecDeque<WaitingRead>,
    /// Reads that wait until the first entry of the term is committed, oldest first.
    early: VecDeque<SentRead>,
    /// Rounds that could give the leader a lease, with the ticks in which they were sent, oldest first.
    lease_rounds: VecDeque<(u64, Tick)>,
    /// The tick in which the latest round was sent that a quorum has answered.
    lease_since: Option<Tick>,
}

/// A read, with the tick in which the leader was asked.
pub(crate) struct SentRead {
    pub(crate) reader: Reader,
    /// Whether the reader is another node that followed this leader when the read began.
    pub(crate) follows: bool,
    pub(crate) since: Tick,
}

/// A read that waits for a round of heartbeats to be answered.
pub(crate) struct WaitingRead {
    round: u64,
    pub(crate) index: LogIndex,
    pub(crate) asked: SentRead,
}

/// Where the read comes from: a client of this node, or another node.
pub(crate) enum Reader {
    Here(ReadId),
    /// A client of this node that only asks whether the node still leads.
    Verification(ReadId),
    At(NodeId, Bytes),
}

impl LeaderReads {
    /// The number of reads that are in progress.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.early.len()
    }

    /// Lets a read wait until the first entry of the term is committed.
    pub(crate) fn wait_for_first_commit(&mut self, asked: SentRead) {
        debug_assert!(
            self.waiting.is_empty(),
            "{} reads wait for a round before the first commit",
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
            debug_assert!(before.index <= index, "a read at {index} began after one at {}", before.index);
        }
        self.waiting.push_back(WaitingRead { round: self.round, index, asked });
    }

    /// The latest round.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// The latest round is being sent, so a read that comes now needs a new one.
    pub(crate) fn close_round(&mut self) {
        self.is_open = false;
    }

    /// Whether answers to heartbeats matter for a read or for the lease.
    pub(crate) fn awaits_answers(&self) -> bool {
        !self.waiting.is_empty() || !self.lease_rounds.is_empty()
    }

    /// Removes and returns the next read that is confirmed if a quorum has answered `round`.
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

    /// Ends the lease. Late answers to earlier heartbeats do not renew it.
    pub(crate) fn expire_lease(&mut self) {
        self.lease_since = None;
        self.lease_rounds.clear();
    }

    /// With leases, every round of heartbeats has a number, also if no read waits for it.
    pub(crate) fn begin_lease_round(&mut self, now: Tick) {
        if !self.is_open {
            self.round += 1;
        }
        if let Some((before, sent)) = self.lease_rounds.back() {
            debug_assert!(*before <= self.round, "round {} is sent after round {before}", self.round);
            debug_assert!(*sent <= now, "a round is sent at {now:?}, after one at {sent:?}");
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
                "the lease goes back from {:?} to {sent:?}",
                self.lease_since
            );
            self.lease_since = Some(sent);
        }
    }

    /// Checks that the reads are in the order of their rounds, and that no read waits for a later round than
    /// the latest.
    pub(crate) fn check(&self, now: Tick) {
        let Self { waiting, early, round, .. } = self;
        // Early reads join a round before later reads come.
        let is_either = waiting.is_empty() || early.is_empty();
        assert!(
            is_either,
            "{} reads wait for a round, and {} for the first commit",
            waiting.len(),
            early.len()
        );
        assert!(
            self.lease_since <= Some(now),
            "the lease began at {:?}, and it is {now:?}",
            self.lease_since
        );
        let (Some(first), Some(last)) = (waiting.front(), waiting.back()) else { return };
        assert!(first.round <= last.round, "round {} is awaited before round {}", first.round, last.round);
        assert!(last.round <= *round, "a read waits for round {}, and the latest is {round}", last.round);
        assert!(first.asked.since <= now, "a read began at {:?}, and it is {now:?}", first.asked.since);
    }

    pub(crate) fn has_unsent_round(&self) -> bool {
        // In a cluster of one node, the reads are confirmed already.
        self.is_open && !self.waiting.is_empty()
    }

    /// The bytes that the heartbeats of the latest round carry, and their answers too.
    pub(crate) fn echo(&self) -> Bytes {
        if self.round == 0 { Bytes::new() } else { Bytes::copy_from_slice(&self.round.to_be_bytes()) }
    }

    /// The readers of all reads that are in progress.
    pub(crate) fn readers(&self) -> impl Iterator<Item = &Reader> {
        self.waiting.iter().map(|read| &read.asked).chain(&self.early).map(|asked| &asked.reader)
    }
}

/// The reads of this node's own clients.
#[derive(Default)]
pub(crate) struct PendingReads {
    next: u64,
    /// Oldest first.
    asked: VecDeque<AskedRead>,
    /// Reads whose index is known, in the order of that index. They wait until a `Ready` has handed out this
    /// entry.
    confirmed: VecDeque<(LogIndex, ReadId)>,
    ended: Vec<Read>,
    verifications: Vec<Verification>,
}

/// A read for which the leader was asked.
#[derive(Clone, Copy)]
struct AskedRead {
    id: ReadId,
    since: Tick,
}

impl PendingReads {
    /// `next` is drawn from the seed, so that this node does not use the numbers of an earlier run again.
    pub(crate) fn starting_at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    pub(crate) fn next_id(&mut self) -> ReadId {
        let id = ReadId(self.next);
        self.next = self.next.wrapping_add(1);
        id
    }

    /// The number of reads for which the leader was asked.
    pub(crate) fn len(&self) -> usize {
        self.asked.len()
    }

    pub(crate) fn wait(&mut self, id: ReadId, now: Tick) {
        if let Some(AskedRead { id: before, since }) = self.asked.back() {
            debug_assert!(*since <= now, "{id:?} begins at {now:?}, and {before:?} began at {since:?}");
            debug_assert!(*before != id, "two reads have the same id {id:?}");
        }
        self.asked.push_back(AskedRead { id, since: now });
    }

    /// The number of reads that wait for entries.
    pub(crate) fn confirmed_len(&self) -> usize {
        self.confirmed.len()
    }

    /// The leader has answered. Returns whether this read was waiting for that.
    pub(crate) fn take_asked(&mut self, id: ReadId) -> bool {
        // Usually this is the first one.
        let position = self.asked.iter().position(|read| read.id == id);
        position.and_then(|position| self.asked.remove(position)).is_some()
    }

    /// A read needs the entries up to `index`. Earlier `Ready`s have handed out those up to `dispatched`.
    pub(crate) fn confirm(&mut self, id: ReadId, index: LogIndex, dispatched: LogIndex) {
        let position = self.confirmed.partition_point(|(other, _)| *other <= index);
        self.confirmed.insert(position, (index, id));
        self.release(dispatched);
    }

    /// Ends the reads that need no entry after `dispatched`. Returns whether there were any.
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

    /// Gives up a read for which this node was asked as the leader.
    pub(crate) fn lose(&mut self, reader: &Reader) {
        match *reader {
            Reader::Here(id) => self.ended.push(Read { id, outcome: ReadOutcome::Lost }),
            Reader::Verification(id) => self.end_verification(id, false),
            // The other node gives the read up by itself.
            Reader::At(..) => {}
        }
    }

    /// The leader or the term has changed, so there will be no answer, and the entries that reads wait for
    /// may never come.
    pub(crate) fn lose_all(&mut self) {
        self.lose_asked_if(|_| true);
        for (_, id) in core::mem::take(&mut self.confirmed) {
            self.ended.push(Read { id, outcome: ReadOutcome::Lost });
        }
    }

    pub(crate) fn tick(&mut self, now: Tick, timeout: u32) {
        self.lose_asked_if(|since| now > since + timeout);
    }

    /// Reports reads as lost, oldest first, as long as `is_lost` is true for the tick in which the leader was
    /// asked.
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
    fn the_only_voter_keeps_no_rounds_of_heartbeats() {
        use crate::{Config, MemStorage, RawNode, StorageWriter as _, discard_logger};
        let mut storage = MemStorage::with_voters([NodeId(1)]);
        let config = Config { lease_reads: true, ..Config::new(NodeId(1), 1) };
        let mut node = RawNode::new(config, storage.reader(), discard_logger()).unwrap();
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
    fn a_read_is_released_once_and_only_with_its_entry() {
        let mut reads =
            PendingReads { confirmed: [(LogIndex(5), ReadId(1))].into(), ..PendingReads::default() };
        assert_eq!([4, 5, 6].map(|index| reads.release(LogIndex(index))), [false, true, false]);
    }
}
