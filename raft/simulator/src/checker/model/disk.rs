//! Models what each disk certainly contains, and what it may contain.

use std::collections::VecDeque;

use super::log::Log;
use crate::{
    checker::invariants::RECOVERY,
    violation::{BrokenGuarantee, ensure},
};
use quorate::{Entries, EntryId, HardState, LogIndex, Term, internals::WriteJob};

/// The expected contents of a disk, next to the real log that the library writes.
#[derive(Default)]
pub(crate) struct Disk {
    durable: Contents,
    /// Writes that the driver has requested and that are not known to be durable, oldest first.
    pending: VecDeque<Write>,
    /// How many of these writes were begun.
    begun: usize,
    /// How many `Ready`s among these writes are written, oldest first. The others wait for room on the disk.
    written: u64,
}

/// The contents of a log on a disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) hard_state: HardState,
    pub(crate) log: Log,
    /// The last entry of the snapshot that is in effect.
    pub(crate) snapshot: EntryId,
}

/// One write, which happens as a whole.
pub(crate) enum Write {
    /// A `Ready` of the core.
    Ready { snapshot: Option<EntryId>, entries: Vec<Entries>, hard_state: Option<HardState>, must_sync: bool },
    /// A snapshot that the node has taken comes into force.
    Compact { last: EntryId },
}

impl Write {
    pub(crate) fn of(job: &WriteJob) -> Option<Self> {
        Some(match job {
            WriteJob::Write(ready) => Self::Ready {
                snapshot: ready.snapshot.as_ref().map(|snapshot| snapshot.last),
                entries: ready.entries.clone(),
                hard_state: ready.hard_state,
                must_sync: ready.must_sync,
            },
            WriteJob::Compact { snapshot, .. } => Self::Compact { last: snapshot.last },
            WriteJob::ReclaimSpace => return None,
        })
    }

    /// Returns whether this write is among the first `written` `Ready`s, and counts it. If the disk is full, a snapshot
    /// comes into force before the `Ready`s that wait for room.
    fn take_written(&self, written: &mut u64) -> bool {
        match self {
            Self::Ready { .. } if *written == 0 => false,
            Self::Ready { .. } => {
                *written -= 1;
                true
            }
            Self::Compact { .. } => true,
        }
    }

    /// Returns whether this write makes itself and all earlier ones durable. If a snapshot did not come into force,
    /// that is unknown.
    fn is_synced(&self, is_compacted: bool) -> bool {
        match self {
            Self::Ready { must_sync, .. } => *must_sync,
            Self::Compact { .. } => is_compacted,
        }
    }
}

impl Contents {
    fn write(&mut self, write: &Write) {
        match write {
            Write::Ready { snapshot, entries, hard_state, .. } => {
                if let Some(last) = *snapshot {
                    (self.log, self.snapshot) = (Log::after(last), last);
                }
                for entry in entries.iter().flat_map(|run| run.iter()) {
                    // When the write was requested, it was already checked that the entries follow the log.
                    let _checked = self.log.append(entry.id);
                }
                self.hard_state = hard_state.unwrap_or(self.hard_state);
            }
            Write::Compact { last } => self.snapshot = *last,
        }
    }
}

impl Disk {
    /// Returns the durable contents.
    pub(crate) fn durable(&self) -> &Contents {
        &self.durable
    }

    /// Returns whether all requested writes are durable.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Records a write that a driver has requested.
    pub(crate) fn stage(&mut self, write: Option<Write>) {
        self.pending.extend(write);
    }

    /// Records that the disk has begun all requested writes.
    pub(crate) fn begin(&mut self) {
        self.begun = self.pending.len();
    }

    /// Records that `readys` more `Ready`s were written, and whether the requested snapshot came into force. Returns up
    /// to where the log is durable, if that has changed.
    pub(crate) fn finish(&mut self, readys: u64, is_compacted: bool) -> Option<LogIndex> {
        let before = self.durable.log.last();
        self.written += readys;
        // Writes after the last sync become durable with the next sync.
        let (mut written, mut synced) = (self.written, 0);
        for (at, write) in self.pending.iter().take(self.begun).enumerate() {
            if write.take_written(&mut written) && write.is_synced(is_compacted) {
                synced = at + 1;
            }
        }
        let waiting = self.pending.split_off(synced);
        for write in std::mem::take(&mut self.pending) {
            let is_ready = matches!(write, Write::Ready { .. });
            if !write.take_written(&mut self.written) {
                self.pending.push_back(write);
                continue;
            }
            self.begun -= 1;
            if is_compacted || is_ready {
                self.durable.write(&write);
            }
        }
        self.pending.extend(waiting);
        let last = self.durable.log.last();
        (last != before).then_some(last.index)
    }

    /// Records that the process has ended. Writes that were not begun will never happen.
    pub(crate) fn stop(&mut self) {
        self.pending.truncate(self.begun);
    }

    /// Checks what a new process has found on its disk. A crash may only decide how many of the begun writes are there.
    pub(crate) fn recover(&mut self, found: &Contents) -> Result<(), BrokenGuarantee> {
        let mut possible = self.durable.clone();
        let mut least_snapshot = possible.snapshot;
        // On a full disk, a snapshot may come into force before earlier writes that wait for room.
        let overtakes = |write: &Write| matches!(write, Write::Compact { last } if *last == found.snapshot);
        if self.pending.iter().any(overtakes) {
            least_snapshot = found.snapshot;
        }
        let mut is_possible = found.is_like(&possible, least_snapshot);
        for write in &self.pending {
            if is_possible {
                break;
            }
            possible.write(write);
            if let Write::Ready { snapshot: Some(last), .. } = write {
                least_snapshot = *last;
            }
            is_possible = found.is_like(&possible, least_snapshot);
        }
        ensure(is_possible, RECOVERY, || {
            let (begun, durable) = (self.pending.len(), &self.durable);
            format!(
                "{durable} was durable, and {begun} later writes had begun, but the disk contains {found}"
            )
        })?;
        self.replace(found.clone());
        Ok(())
    }

    /// Replaces the expected contents of the disk.
    pub(crate) fn replace(&mut self, contents: Contents) {
        *self = Self { durable: contents, ..Self::default() };
    }
}

impl Contents {
    /// Returns whether the contents are the same, except that a snapshot may not have come into force.
    fn is_like(&self, other: &Self, least_snapshot: EntryId) -> bool {
        self.hard_state == other.hard_state
            && (self.snapshot == other.snapshot || self.snapshot == least_snapshot)
            && self.log.is_same(&other.log)
    }

    /// Returns the term up to which the node can be trusted to reject outdated messages.
    pub(crate) fn term(&self) -> Term {
        self.hard_state.term
    }
}

impl std::fmt::Display for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { hard_state: HardState { term, vote, commit, has_lost_entries }, log, snapshot } = self;
        let vote = vote.map_or_else(|| "nobody".to_owned(), |vote| vote.to_string());
        let lost = if *has_lost_entries { ", entries lost" } else { "" };
        let (base, last) = (log.base(), log.last());
        write!(
            f,
            "(term {term}, vote {vote}, commit {commit}{lost}, snapshot {snapshot}, log {base} to {last})"
        )
    }
}
