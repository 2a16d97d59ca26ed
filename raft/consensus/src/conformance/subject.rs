//! The storage under test, and test data.

use std::path::Path;

use crate::{
    Bytes, ChangeStep, ConfChange, Context, Entries, Entry, EntryId, EntryKind, HardState, LogIndex,
    MajorityConfig, Membership, NodeId, Proposal, Ready, Snapshot, StorageWriter, Term, WriteSnapshotFn,
};

use super::{comparison::Finding, files};

/// How a rule restarts the storage.
#[derive(Clone, Copy)]
pub(super) enum Restart<'a> {
    /// The storage is volatile, so it stays open.
    Never,
    /// The storage is closed and reopened.
    Close,
    /// Like `Close`, but everything that the storage writes while it closes is discarded. Each instance has
    /// its own subdirectory of this directory.
    Kill(&'a Path),
}

/// The storage under test: its name and the function that opens it.
pub(super) struct Subject<'a, W> {
    place: String,
    restart: Restart<'a>,
    open: &'a mut dyn FnMut(&str, Membership) -> W,
}

impl<'a, W: StorageWriter> Subject<'a, W> {
    pub(super) fn new(
        place: String,
        restart: Restart<'a>,
        open: &'a mut dyn FnMut(&str, Membership) -> W,
    ) -> Finding<Self> {
        if let Restart::Kill(directory) = restart {
            files::create(&directory.join(&place))?;
        }
        Ok(Self { place, restart, open })
    }

    /// Opens the storage. The first call creates it.
    pub(super) fn open(&mut self) -> W {
        (self.open)(&self.place, initial_members())
    }

    /// Creates a fresh storage instance with these initial members. Later calls open the new instance.
    pub(super) fn create(&mut self, members: Membership) -> W {
        self.place.push('x');
        (self.open)(&self.place, members)
    }

    /// Closes and reopens durable storage. Volatile storage stays open.
    pub(super) fn reopen(&mut self, storage: W) -> Finding<W> {
        match self.restart {
            Restart::Never => return Ok(storage),
            Restart::Close => drop(storage),
            Restart::Kill(directory) => files::kill(storage, &directory.join(&self.place))?,
        }
        Ok(self.open())
    }

    /// Creates storage with one entry per element of `terms`, starting at index 1, and a matching hard state.
    pub(super) fn with_log(&mut self, terms: &[u64]) -> Finding<W> {
        self.with_committed_log(terms, 0)
    }

    /// Like `with_log`, but the entries up to `commit` are committed, so that a snapshot may contain them.
    pub(super) fn with_committed_log(&mut self, terms: &[u64], commit: u64) -> Finding<W> {
        let mut storage = self.open();
        let term = terms.last().copied().unwrap_or_default();
        write(&mut storage, &ready(0, terms, Some(hard_state(term, None, commit))))?;
        Ok(storage)
    }
}

/// Returns the initial members of the cluster.
pub(super) fn initial_members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

/// Returns a joint configuration with every field populated.
pub(super) fn joint() -> Membership {
    let mut membership = Membership::of_voters([2, 3, 4].map(NodeId));
    membership.voters.outgoing = MajorityConfig::new(vec![NodeId(1), NodeId(2), NodeId(5)]);
    membership.learners = vec![NodeId(6), NodeId(7)];
    membership.learners_next = vec![NodeId(5)];
    membership.auto_leave = true;
    membership
}

/// Returns an entry whose contents derive from its ID, covering all kinds and many sizes.
pub(super) fn entry(id: EntryId) -> Entry {
    let mut proposal = Proposal::command(id.to_string().into());
    match id.index.0 % 5 {
        1 => proposal.kind = EntryKind::Noop,
        2 => proposal.context = Context::new(Bytes::from(format!("context of {id}"))),
        3 => {
            proposal.data = Bytes::from(vec![0; 9000 + usize::try_from(id.term.0 % 100).unwrap_or_default()]);
        }
        4 => {
            proposal.kind = EntryKind::ConfChange;
            proposal.data = ConfChange::single(ChangeStep::AddLearner(NodeId(id.index.0))).to_data();
        }
        _ => {}
    }
    proposal.into_entry(id)
}

/// Returns entries with these terms, starting after index `before`.
pub(super) fn run(before: u64, terms: &[u64]) -> Entries {
    let ids = (before + 1..).zip(terms).map(|(index, term)| EntryId::new(*term, index));
    // The conversion cannot fail because terms in these checks never decrease.
    Entries::try_from(ids.map(entry).collect::<Vec<_>>()).unwrap_or_default()
}

pub(super) fn hard_state(term: u64, vote: Option<u64>, commit: u64) -> HardState {
    HardState { term: Term(term), vote: vote.map(NodeId), commit: LogIndex(commit), ..HardState::default() }
}

/// Returns a snapshot up to this entry. Its membership differs from the initial one.
pub(super) fn snapshot(term: u64, index: u64) -> Snapshot {
    let last = EntryId::new(term, index);
    Snapshot { last, membership: joint(), data: format!("state as of {last}").repeat(400).into() }
}

/// Returns a `Ready` whose entries have these terms and start after index `before`.
pub(super) fn ready(before: u64, terms: &[u64], hard_state: Option<HardState>) -> Ready {
    let entries = if terms.is_empty() { Vec::new() } else { vec![run(before, terms)] };
    Ready { entries, hard_state, must_sync: true, ..Ready::default() }
}

/// Returns a `Ready` with a snapshot from the leader, and entries after it.
pub(super) fn install(snapshot: &Snapshot, terms: &[u64], hard_state: HardState) -> Ready {
    let snapshot_index = snapshot.last.index.0;
    Ready { snapshot: Some(Box::new(snapshot.clone())), ..ready(snapshot_index, terms, Some(hard_state)) }
}

/// Writes one `Ready` and syncs it.
pub(super) fn write<W: StorageWriter>(storage: &mut W, ready: &Ready) -> Finding {
    Ok(storage.write(ready)?)
}

/// Saves and returns a snapshot, writing it in chunks as a state machine would.
pub(super) fn save<W: StorageWriter>(storage: &W, snapshot: &Snapshot) -> Finding<Snapshot> {
    let data = snapshot.data.to_bytes()?;
    let write: WriteSnapshotFn =
        Box::new(move |to| data.chunks(700).try_for_each(|piece| to.write_all(piece)));
    Ok(storage.snapshot_saver().save(snapshot.last, snapshot.membership.clone(), write)?)
}

/// Saves a snapshot and compacts the log with it.
pub(super) fn compact<W: StorageWriter>(storage: &mut W, snapshot: &Snapshot, keep: u64) -> Finding {
    let saved = save(storage, snapshot)?;
    Ok(storage.compact(saved, keep)?)
}
