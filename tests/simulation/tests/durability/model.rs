//! A model of the log's allowed states: the last acknowledged state or any later one.

use std::fmt;

use bytes::Bytes;
use quorate::{
    NodeId,
    consensus::{
        Entries, Entry, EntryId, HardState, LogIndex, Membership, Ready, Snapshot, Storage as _,
        StorageError, StorageWriter as _,
    },
    log::DiskStorage,
};

/// The complete contents of a log.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) hard_state: HardState,
    pub(crate) membership: Membership,
    pub(crate) snapshot: Option<Snapshot>,
    /// The entry before the first one.
    pub(crate) base: EntryId,
    pub(crate) log: Vec<Entry>,
}

/// The write of one `Ready`.
#[derive(Clone, Default)]
pub(crate) struct Write {
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: Option<HardState>,
}

/// An action on a log.
#[derive(Clone)]
pub(crate) enum Action {
    Stage(Write),
    Sync,
    /// Saves a snapshot and compacts the log, retaining the given number of entries that the snapshot covers.
    Compact(Snapshot, u64),
    /// Closes the log and opens it again.
    Reopen,
    /// The process is killed and starts again. Unsynced writes are still there.
    Kill,
}

pub(crate) fn initial_members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            hard_state: HardState::default(),
            membership: initial_members(),
            snapshot: None,
            base: EntryId::ZERO,
            log: Vec::new(),
        }
    }

    /// Reads the complete contents of a storage.
    pub(crate) fn read(storage: &DiskStorage) -> Result<Self, StorageError> {
        let reader = storage.reader();
        let first = reader.first_index()?;
        let last = reader.last_index()?;
        let base = first.previous();
        let mut log = Vec::new();
        while base.0 + (log.len() as u64) < last.0 {
            // Read in small batches to vary the batch boundaries.
            let next = LogIndex(first.0 + log.len() as u64);
            log.extend(reader.entries(next, last, 500)?.iter().cloned());
        }
        for entry in &log {
            assert_eq!(reader.term(entry.id.index)?, entry.id.term, "`term` must match the entry's term");
        }
        let state = reader.initial_state()?;
        Ok(Self {
            hard_state: state.hard_state,
            membership: state.membership,
            snapshot: reader.snapshot()?.map(in_memory).transpose()?,
            base: EntryId { index: base, term: reader.term(base)? },
            log,
        })
    }

    pub(crate) fn last(&self) -> EntryId {
        self.log.last().map_or(self.base, |entry| entry.id)
    }

    pub(crate) fn id_at(&self, index: LogIndex) -> EntryId {
        let offset = index.0 - self.base.index.0;
        if offset == 0 { self.base } else { self.log[usize::try_from(offset).unwrap() - 1].id }
    }

    /// Applies an action that has succeeded.
    pub(crate) fn act(&mut self, action: &Action) {
        match action {
            Action::Stage(write) => self.write(write),
            Action::Compact(snapshot, keep) => self.compact(snapshot, *keep),
            Action::Sync | Action::Reopen | Action::Kill => {}
        }
    }

    pub(crate) fn write(&mut self, write: &Write) {
        if let Some(snapshot) = &write.snapshot {
            self.log.clear();
            self.base = snapshot.last;
            self.put_in_effect(snapshot);
        }
        if let Some(first) = write.entries.first() {
            self.log.retain(|entry| entry.id.index < first.id.index);
            self.log.extend_from_slice(&write.entries);
        }
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
    }

    pub(crate) fn compact(&mut self, snapshot: &Snapshot, keep: u64) {
        let index = LogIndex(snapshot.last.index.0.saturating_sub(keep)).max(self.base.index);
        self.base = self.id_at(index);
        self.log.retain(|entry| entry.id.index > index);
        self.put_in_effect(snapshot);
    }

    /// Returns the same state with fewer of the entries that the snapshot contains. When the log copies a
    /// group to a new segment, it may leave them out.
    fn cut(mut self, base: EntryId) -> Self {
        let kept = self.snapshot.as_ref().map_or(self.base.index, |snapshot| snapshot.last.index);
        if (self.base.index..=kept).contains(&base.index) {
            self.base = self.id_at(base.index);
            self.log.retain(|entry| entry.id.index > base.index);
        }
        self
    }

    fn put_in_effect(&mut self, snapshot: &Snapshot) {
        self.membership = snapshot.membership.clone();
        self.snapshot = Some(snapshot.clone());
    }
}

/// Returns the snapshot with its contents in memory, so that it can be compared.
pub(crate) fn in_memory(snapshot: Snapshot) -> Result<Snapshot, StorageError> {
    let data = snapshot.data.to_bytes()?.into();
    Ok(Snapshot { data, ..snapshot })
}

/// The output is short, so that two states fit on a screen.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HardState { term, vote, commit, has_lost_entries } = self.hard_state;
        let snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.last.to_string());
        let entry = |entry: &Entry| format!("{}+{}", entry.id, entry.data().len());
        let log: Vec<_> = self.log.iter().map(entry).collect();
        write!(
            f,
            "term {term} vote {vote:?} commit {commit} entries lost: {has_lost_entries} | snapshot {snapshot:?} | {} | after {}: {}",
            self.membership,
            self.base,
            log.join(" ")
        )
    }
}

impl Write {
    pub(crate) fn ready(&self) -> Ready {
        let entries = Entries::try_from(self.entries.clone()).unwrap();
        Ready {
            snapshot: self.snapshot.clone().map(Box::new),
            entries: if entries.is_empty() { Vec::new() } else { vec![entries] },
            hard_state: self.hard_state,
            must_sync: true,
            ..Ready::default()
        }
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stage(Write { snapshot, entries, hard_state }) => {
                let snapshot = snapshot.as_ref().map(|snapshot| snapshot.last.to_string());
                let entries = Entries::try_from(entries.clone()).unwrap_or_default();
                write!(f, "stage snapshot {snapshot:?} entries {entries} {hard_state:?}")
            }
            Self::Sync => f.write_str("sync"),
            Self::Compact(snapshot, keep) => write!(f, "compact to {} keep {keep}", snapshot.last),
            Self::Reopen => f.write_str("reopen"),
            Self::Kill => f.write_str("kill"),
        }
    }
}

/// The states that a log may have. The first one is acknowledged, so the log must not go back to an earlier
/// one.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    possible: Vec<State>,
}

impl Model {
    pub(crate) fn new() -> Self {
        Self { possible: vec![State::new()] }
    }

    /// Returns the state after everything that was attempted.
    pub(crate) fn latest(&self) -> &State {
        self.possible.last().unwrap()
    }

    /// Returns the latest term that the log may have, and the commit index. Returns `None` if the commit
    /// index is not certain.
    pub(crate) fn hard_state_but_for_votes(&self) -> Option<HardState> {
        let latest = self.latest().hard_state;
        let is_sure = self.possible.iter().all(|state| state.hard_state.commit == latest.commit);
        is_sure.then_some(HardState { vote: None, ..latest })
    }

    /// Records that a change was attempted. It may become durable at any time from now on.
    pub(crate) fn attempt(&mut self, change: impl FnOnce(&mut State)) {
        let mut next = self.latest().clone();
        change(&mut next);
        self.possible.push(next);
    }

    /// Records that everything that was attempted is acknowledged.
    pub(crate) fn acknowledge(&mut self) {
        self.possible.drain(..self.possible.len() - 1);
    }

    /// Records that a write was acknowledged after an earlier one had failed. The earlier one may or may not
    /// have taken effect.
    pub(crate) fn acknowledge_after_failure(&mut self, write: &Write) {
        self.possible.iter_mut().for_each(|state| state.write(write));
    }

    /// Records that the log was opened with these contents. From now on, they must not be lost.
    pub(crate) fn observe(&mut self, found: State) {
        assert!(
            self.possible.iter().any(|state| *state == found || state.clone().cut(found.base) == found),
            "the log contains\n  {found:?}\nbut the acknowledged state is\n  {:?}\nand the unacknowledged \
             states are\n  {:#?}",
            self.possible[0],
            &self.possible[1..]
        );
        self.possible = vec![found];
    }
}

/// Returns bytes that no other entry has.
pub(crate) fn unique_bytes(number: u64, length: usize) -> Bytes {
    let mut bytes = number.to_be_bytes().to_vec();
    let mut state = number;
    while bytes.len() < length {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes.truncate(length.max(8));
    bytes.into()
}
