//! Keeps the reads and commands of each [ordered handle](crate::Group::ordered) in order.
//!
//! The [session](super::session) orders commands among themselves, but reads bypass the log. A FIFO therefore
//! **holds** a read until all earlier requests of its handle have ended, and a command until all earlier reads
//! have. A held command has no sequence number yet, so it delays no other handle.
//!
//! Consecutive reads need not take a round trip each. Those that are held may [join](super::read_ahead) the request of
//! the first, because a server evaluates all reads of a request on one state.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use super::read_ahead::ReadAhead;
use crate::client::route::FifoId;

/// What a handle shares with its clones and its commands.
#[derive(Default)]
pub(crate) struct Submitter {
    pub(crate) id: FifoId,
    /// The number of the last request that no earlier command may follow. Accessed only while the queue is locked.
    last: AtomicU64,
}

impl Submitter {
    pub(super) fn ordered(id: FifoId) -> Self {
        Self { id, ..Self::default() }
    }

    /// Returns the handle's FIFO, if it is ordered.
    pub(crate) fn fifo(&self) -> Option<FifoId> {
        if self.id == FifoId::default() { None } else { Some(self.id) }
    }

    pub(super) fn is_last(&self, number: u64) -> bool {
        self.last.load(Relaxed) == number
    }

    /// Records a new request, and returns the number of the one before.
    pub(super) fn on_request(&self, number: u64) -> u64 {
        self.last.swap(number, Relaxed)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    Command,
    Read,
    /// A read that waits for a change. It is held like any other, but holds nothing back.
    Watch,
}

/// A request of an ordered handle that has completed, failed or was canceled, and can no longer take effect.
pub(super) struct Ended {
    pub(super) fifo: FifoId,
    pub(super) number: u64,
    /// Whether the request was a linearizable read that succeeded.
    pub(super) saw_latest: bool,
}

/// A request that may be sent now.
pub(super) struct Released {
    pub(super) number: u64,
    pub(super) kind: RequestKind,
    /// Whether a linearizable read has run since this request was submitted. If so, any state that is no older
    /// than that read's is linearizable for this request too.
    pub(super) is_confirmed: bool,
}

/// The FIFOs that have outstanding requests.
#[derive(Default)]
pub(super) struct FifoTable {
    fifos: BTreeMap<FifoId, Fifo>,
    /// The FIFOs that may have a request to release.
    changed: Vec<FifoId>,
    blocked: BTreeMap<FifoId, BlockedRead>,
}

/// The numbers of a FIFO's first request, which is a command, and of its first held one, which is a read.
#[derive(Clone, Copy)]
pub(super) struct BlockedRead {
    pub(super) command: u64,
    pub(super) read: u64,
}

#[derive(Default)]
struct Fifo {
    /// The outstanding requests, by number. Those that were released are all of one kind.
    requests: BTreeMap<u64, RequestKind>,
    /// Requests with this number or a higher one are held.
    held_from: u64,
    /// The last request that had been submitted when the current read was released.
    last_before_read: u64,
    /// The last request that [is confirmed](Released::is_confirmed).
    last_confirmed: Option<u64>,
    read_ahead: ReadAhead,
}

impl FifoTable {
    pub(super) fn push(&mut self, id: FifoId, number: u64, kind: RequestKind) {
        let fifo = self.fifos.entry(id).or_default();
        fifo.requests.insert(number, kind);
        // A rejected command that is retried keeps its number.
        fifo.held_from = fifo.held_from.min(number);
        self.changed.push(id);
    }

    pub(super) fn on_ended(&mut self, ended: &Ended) {
        let Some(fifo) = self.fifos.get_mut(&ended.fifo) else { return };
        if fifo.requests.remove(&ended.number) == Some(RequestKind::Read) && ended.saw_latest {
            fifo.last_confirmed = Some(fifo.last_before_read);
        }
        self.changed.push(ended.fifo);
    }

    /// Returns the reads that wait for a command.
    pub(super) fn blocked_reads(&self) -> impl Iterator<Item = BlockedRead> {
        self.blocked.values().copied()
    }

    /// Returns the number of the read that holds the FIFO's commands, if any are held.
    pub(super) fn first_read(&self, id: FifoId) -> Option<u64> {
        let first = self.fifos.get(&id)?.requests.keys().next().copied();
        self.blocked.get(&id).map(|blocked| blocked.read).or(first)
    }

    /// Returns the held reads that may join the request of the FIFO's released read.
    pub(super) fn begin_read_ahead(&mut self, id: FifoId) -> impl Iterator<Item = Released> {
        self.fifos.get_mut(&id).into_iter().flat_map(|fifo| {
            let count = fifo.read_ahead.begin();
            let held = fifo.requests.range(fifo.held_from..).take(count);
            let reads = held.take_while(|(_, kind)| **kind == RequestKind::Read);
            reads.map(|(number, kind)| fifo.released(*number, *kind))
        })
    }

    /// See [`ReadAhead::on_answered`].
    pub(super) fn end_read_ahead(&mut self, id: FifoId, took: Duration, is_complete: bool) {
        if let Some(fifo) = self.fifos.get_mut(&id) {
            fifo.read_ahead.on_answered(took, is_complete);
        }
    }

    /// Returns the next request to release.
    pub(super) fn release(&mut self) -> Option<Released> {
        while let Some(id) = self.changed.last() {
            if let Some(fifo) = self.fifos.get_mut(id) {
                if let Some(released) = fifo.release() {
                    return Some(released);
                }
                if let Some(blocked) = fifo.blocked_read() {
                    self.blocked.insert(*id, blocked);
                } else {
                    self.blocked.remove(id);
                }
                if fifo.requests.is_empty() {
                    self.fifos.remove(id);
                }
            }
            self.changed.pop();
        }
        None
    }
}

impl Fifo {
    /// Call this when the FIFO has nothing to release.
    fn blocked_read(&self) -> Option<BlockedRead> {
        let (&command, RequestKind::Command) = self.requests.first_key_value()? else { return None };
        let (&read, _) = self.requests.range(self.held_from..).next()?;
        Some(BlockedRead { command, read })
    }

    fn release(&mut self) -> Option<Released> {
        let (&first, &first_kind) = self.requests.first_key_value()?;
        let (&number, &kind) = self.requests.range(self.held_from..).next()?;
        let follows_commands = kind == RequestKind::Command && first_kind == RequestKind::Command;
        if number != first && !follows_commands {
            return None;
        }
        self.held_from = number + 1;
        match kind {
            RequestKind::Command => self.read_ahead = ReadAhead::default(),
            RequestKind::Read => self.last_before_read = *self.requests.last_key_value()?.0,
            RequestKind::Watch => {
                self.requests.remove(&number);
            }
        }
        Some(self.released(number, kind))
    }

    fn released(&self, number: u64, kind: RequestKind) -> Released {
        Released { number, kind, is_confirmed: Some(number) <= self.last_confirmed }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        RequestKind::{Command, Read, Watch},
        *,
    };

    const FIFO: FifoId = FifoId(1);

    fn table_of(kinds: &[RequestKind]) -> FifoTable {
        let mut table = FifoTable::default();
        for (number, kind) in (1..).zip(kinds) {
            table.push(FIFO, number, *kind);
        }
        table
    }

    /// Ends these requests, and returns the numbers of those that are released as a result.
    fn end(table: &mut FifoTable, numbers: &[u64]) -> Vec<u64> {
        for number in numbers {
            table.on_ended(&Ended { fifo: FIFO, number: *number, saw_latest: false });
        }
        std::iter::from_fn(|| table.release()).map(|released| released.number).collect()
    }

    #[test]
    fn only_consecutive_commands_run_together() {
        let mut table = table_of(&[Command, Command, Read, Read, Watch, Command]);
        let steps: [(&[u64], &[u64]); 6] =
            [(&[], &[1, 2]), (&[2], &[]), (&[1], &[3]), (&[3], &[4]), (&[4], &[5, 6]), (&[6], &[])];
        for (ended, released) in steps {
            assert_eq!(end(&mut table, ended), released, "after {ended:?}");
        }
        assert!(table.fifos.is_empty(), "an idle handle uses no memory");
    }

    #[test]
    fn read_is_confirmed_only_by_one_that_started_after_its_submission() {
        let mut table = table_of(&[Read, Read]);
        assert!(!table.release().unwrap().is_confirmed);
        table.push(FIFO, 3, Read);
        let mut is_confirmed_after = |number, saw_latest| {
            table.on_ended(&Ended { fifo: FIFO, number, saw_latest });
            table.release().unwrap().is_confirmed
        };
        assert!(is_confirmed_after(1, true));
        assert!(!is_confirmed_after(2, false));
    }
}
