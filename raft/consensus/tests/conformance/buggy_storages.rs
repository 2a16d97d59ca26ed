//! Storage implementations with one deliberate bug each.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each place knows its flaws, and does what is right for the others"
)]

use std::{cell::RefCell, io};

use quorate_consensus::{
    ConfChange, Entries, Entry, EntryId, EntryKind, HardState, LogIndex, MemStorage, Membership, Proposal,
    RaftState, Ready, Snapshot, SnapshotData, SnapshotSaver, SnapshotSource, Storage, StorageError,
    StorageWriter, Term, WriteSnapshotFn,
};

/// A bug of a storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flaw {
    None,
    // Reading.
    LastIsExcluded,
    BeforeFirstIsSkipped,
    AfterLastIsNothing,
    HeavyIsNothing,
    WeightIsIgnored,
    TermBeforeFirstIsForgotten,
    TermAfterLastIsZero,
    TermLongCompactedIsZero,
    PanicsAfterLast,
    ContextIsLost,
    NewLogBeginsAtZero,
    EmptyLogHasSnapshot,
    // Writing.
    VoteIsForgotten,
    CommitIsForgotten,
    VoteIsKeptIntoNextTerm,
    TailIsKept,
    OnlyFirstRunIsWritten,
    OnlyLastStagedIsWritten,
    UnsyncedIsDropped,
    EarlierReadersSeeNothing,
    EntriesResetHardState,
    TermIsCached,
    SyncNeedsMustSync,
    GapIsIgnored,
    RepeatedEntriesAreDropped,
    ReclaimingDropsEntries,
    // Snapshots.
    SnapshotMembershipIsLost,
    SnapshotLearnersAreLost,
    InstallKeepsEntriesBehind,
    InstallDropsEntriesOfReady,
    SavedIsInForce,
    FailedSaveIsSaved,
    SnapshotChangesWhileRead,
    NothingIsKept,
    OneTooFewIsKept,
    OneTooManyIsDropped,
    KeepingMoreThanThereIsFails,
    CompactionForgetsVote,
    SnapshotDataIsLost,
    OldSnapshotIsOk,
    OldSnapshotIsUnavailable,
    SnapshotTermIsIgnored,
    // The state with which a node starts.
    SnapshotIndexIsBeforeFirst,
    CommittedChangesAreApplied,
    EmptyMembershipIsReplaced,
    LostEntriesAreForgotten,
    BaseOfChangeIsLost,
    // Large numbers.
    KeysAreLittleEndian,
    KeysAreDecimal,
    KeysAreZeroPadded,
    KeysAreVarints,
    KeysHave32Bits,
    TermsHave32Bits,
    // Opening again.
    VoteDoesNotSurvive,
    SnapshotDoesNotSurvive,
    MembershipDoesNotSurvive,
    StagedIsTorn,
    SnapshotIsWrittenFirst,
}

/// Each bug, with a part of the rule that it violates.
pub(crate) const ALL: &[(Flaw, &str)] = &[
    (Flaw::LastIsExcluded, "to `last`, inclusive"),
    (Flaw::BeforeFirstIsSkipped, "`entries` returns `Compacted`"),
    (Flaw::AfterLastIsNothing, "`entries` returns `Unavailable`"),
    (Flaw::HeavyIsNothing, "at least one"),
    (Flaw::WeightIsIgnored, "as fit in `max_bytes`"),
    (Flaw::TermBeforeFirstIsForgotten, "and for `first_index - 1`"),
    (Flaw::TermAfterLastIsZero, "`term` returns `Unavailable`"),
    (Flaw::TermLongCompactedIsZero, "`term` returns `Compacted`"),
    (Flaw::PanicsAfterLast, "`entries` returns `Unavailable`"),
    (Flaw::ContextIsLost, "an entry round-trips"),
    (Flaw::NewLogBeginsAtZero, "a new log is empty"),
    (Flaw::VoteIsForgotten, "term, vote and commit"),
    (Flaw::CommitIsForgotten, "term, vote and commit"),
    (Flaw::VoteIsKeptIntoNextTerm, "term, vote and commit"),
    (Flaw::TailIsKept, "overwrite the log tail"),
    (Flaw::OnlyFirstRunIsWritten, "the entry batches of a Ready"),
    (Flaw::OnlyLastStagedIsWritten, "several Readys may be staged"),
    (Flaw::UnsyncedIsDropped, "a write without `must_sync`"),
    (Flaw::EarlierReadersSeeNothing, "existing readers"),
    (Flaw::EntriesResetHardState, "absent from a Ready"),
    (Flaw::SnapshotMembershipIsLost, "with its membership"),
    (Flaw::SnapshotLearnersAreLost, "with its membership"),
    (Flaw::InstallKeepsEntriesBehind, "discards conflicting entries"),
    (Flaw::InstallDropsEntriesOfReady, "are written after its snapshot"),
    (Flaw::SavedIsInForce, "a saved snapshot takes effect only"),
    (Flaw::FailedSaveIsSaved, "a failed snapshot write"),
    (Flaw::SnapshotChangesWhileRead, "a superseded snapshot stays readable"),
    (Flaw::NothingIsKept, "keeps the last `keep`"),
    (Flaw::OneTooFewIsKept, "keeps the last `keep`"),
    (Flaw::OneTooManyIsDropped, "discards exactly the entries"),
    (Flaw::KeepingMoreThanThereIsFails, "`keep` exceeds the log length"),
    (Flaw::CompactionForgetsVote, "leaves the hard state"),
    (Flaw::SnapshotDataIsLost, "a snapshot round-trips"),
    (Flaw::KeysAreDecimal, "sort numerically"),
    (Flaw::VoteDoesNotSurvive, "term and vote survive"),
    (Flaw::SnapshotDoesNotSurvive, "and the entries after it survive"),
    (Flaw::MembershipDoesNotSurvive, "`RaftState` describes"),
    (Flaw::StagedIsTorn, "completely or not at all"),
];

/// More bugs. Each of them violates only this rule, so that it would go unnoticed without it.
pub(crate) const FOUND_BY_ONE_RULE: &[(Flaw, &str)] = &[
    (Flaw::EmptyLogHasSnapshot, "a new log has no snapshot"),
    (Flaw::TermIsCached, "as soon as `sync` returns"),
    (Flaw::SyncNeedsMustSync, "as soon as `sync` returns"),
    (Flaw::GapIsIgnored, "would leave a gap"),
    (Flaw::RepeatedEntriesAreDropped, "a Ready twice"),
    (Flaw::ReclaimingDropsEntries, "`reclaim_space` loses nothing"),
    (Flaw::OldSnapshotIsOk, "that is not newer"),
    (Flaw::OldSnapshotIsUnavailable, "that is not newer"),
    (Flaw::SnapshotTermIsIgnored, "a snapshot of another log"),
    (Flaw::SnapshotIndexIsBeforeFirst, "`RaftState` describes"),
    (Flaw::CommittedChangesAreApplied, "`RaftState` describes"),
    (Flaw::EmptyMembershipIsReplaced, "`RaftState` describes"),
    (Flaw::LostEntriesAreForgotten, "`has_lost_entries`"),
    (Flaw::BaseOfChangeIsLost, "recovers the membership from the log"),
    (Flaw::KeysAreLittleEndian, "sort numerically"),
    (Flaw::KeysAreZeroPadded, "sort numerically"),
    (Flaw::KeysAreVarints, "sort numerically"),
    (Flaw::KeysHave32Bits, "sort numerically"),
    (Flaw::TermsHave32Bits, "are not truncated"),
    (Flaw::SnapshotIsWrittenFirst, "completely or not at all"),
];

/// An in-memory storage with a bug.
pub(crate) struct Flawed {
    disk: MemStorage,
    flaw: Flaw,
    initial_members: Membership,
    is_new: bool,
    /// Whether one of the staged `Ready`s must be synced.
    must_sync: bool,
    /// The `Ready`s that were staged, as far as a bug needs them.
    staged: Vec<(Vec<Entries>, Option<HardState>, Option<Snapshot>)>,
}

/// The read half of [`Flawed`].
pub(crate) struct FlawedReader {
    disk: MemStorage,
    flaw: Flaw,
    last_when_made: LogIndex,
    /// The members that were passed when the storage was opened.
    initial_members: Membership,
    is_new: bool,
    /// The last answer of `term`, until the reader is asked for the last index.
    cached_term: RefCell<Option<(LogIndex, Term)>>,
}

impl Flawed {
    pub(crate) fn open(disk: MemStorage, flaw: Flaw, initial_members: Membership, is_new: bool) -> Self {
        if flaw == Flaw::VoteDoesNotSurvive {
            disk.set_hard_state(HardState { vote: None, ..disk.hard_state() });
        }
        let disk = if flaw == Flaw::SnapshotDoesNotSurvive && !is_new {
            without_snapshot(&disk, initial_members.clone())
        } else {
            disk
        };
        Self { disk, flaw, initial_members, is_new, must_sync: false, staged: Vec::new() }
    }

    /// Whether the entries of `ready` would leave a gap after those that are written or staged.
    fn has_gap(&self, ready: &Ready) -> Result<bool, StorageError> {
        let end = |entries: &[Entries], snapshot: Option<&Snapshot>| {
            entries.last().and_then(Entries::last_id).or(snapshot.map(|snapshot| snapshot.last))
        };
        let staged =
            self.staged.iter().rev().find_map(|(entries, _, snapshot)| end(entries, snapshot.as_ref()));
        let last = end(&[], ready.snapshot.as_deref()).or(staged);
        let mut last = last.map_or(self.disk.last_index()?, |last| last.index);
        let mut indexes = ready.entries.iter().flatten().map(|entry| entry.id.index);
        Ok(indexes.any(|index| index > std::mem::replace(&mut last, index).next()))
    }

    fn write_staged(&mut self) -> Result<(), StorageError> {
        if self.flaw == Flaw::OnlyLastStagedIsWritten && self.staged.len() > 1 {
            self.staged.drain(..self.staged.len() - 1);
        }
        for (entries, hard_state, snapshot) in std::mem::take(&mut self.staged) {
            self.write_one(entries, hard_state, snapshot)?;
        }
        Ok(())
    }

    fn write_one(
        &mut self,
        mut entries: Vec<Entries>,
        hard_state: Option<HardState>,
        mut snapshot: Option<Snapshot>,
    ) -> Result<(), StorageError> {
        let before = self.disk.hard_state();
        let last = self.disk.last_index()?;
        let behind = snapshot.as_ref().map(|snapshot| snapshot.last.index.next());
        let kept =
            behind.filter(|behind| *behind <= last).map(|behind| self.disk.entries(behind, last, usize::MAX));
        match self.flaw {
            Flaw::OnlyFirstRunIsWritten => entries.truncate(1),
            Flaw::InstallDropsEntriesOfReady if snapshot.is_some() => entries.clear(),
            Flaw::TailIsKept => entries = self.with_tail(entries)?,
            Flaw::ContextIsLost => entries = entries.iter().map(without_context).collect(),
            Flaw::BaseOfChangeIsLost => entries = entries.iter().map(without_base).collect(),
            Flaw::RepeatedEntriesAreDropped if snapshot.is_some() && snapshot == self.disk.snapshot()? => {
                entries.clear();
            }
            _ => {}
        }
        snapshot = snapshot.map(|snapshot| self.spoilt(snapshot));
        let hard_state = hard_state.map(|written| match self.flaw {
            Flaw::VoteIsForgotten => HardState { vote: None, ..written },
            Flaw::CommitIsForgotten => HardState { commit: LogIndex::ZERO, ..written },
            Flaw::VoteIsKeptIntoNextTerm => HardState { vote: written.vote.or(before.vote), ..written },
            Flaw::LostEntriesAreForgotten => HardState { has_lost_entries: false, ..written },
            _ => written,
        });
        if self.flaw == Flaw::EntriesResetHardState && !entries.is_empty() && hard_state.is_none() {
            self.disk.set_hard_state(HardState::default());
        }
        let has_entries = !entries.is_empty();
        let snapshot = snapshot.map(Box::new);
        self.disk.stage(&Ready { entries, hard_state, snapshot, ..Ready::default() })?;
        if let Some(kept) = kept.filter(|_| self.flaw == Flaw::InstallKeepsEntriesBehind && !has_entries) {
            // A correct storage would reject these entries, because their terms are lower than the
            // snapshot's. Rewrite their terms.
            let term = self.disk.term(self.disk.last_index()?)?;
            let kept = kept?;
            let anew = kept.iter().cloned().map(|mut entry| {
                entry.id.term = term;
                entry
            });
            self.disk.append(&Entries::try_from(anew.collect::<Vec<_>>()).unwrap())?;
        }
        Ok(())
    }

    /// Returns the entries, followed by the ones that are in the log after them.
    fn with_tail(&self, mut entries: Vec<Entries>) -> Result<Vec<Entries>, StorageError> {
        let (Some(end), last) = (entries.last().and_then(Entries::last_id), self.disk.last_index()?) else {
            return Ok(entries);
        };
        if end.index < last {
            let tail = self.disk.entries(end.index.next(), last, usize::MAX)?;
            let tail = tail.iter().cloned().map(|mut entry| {
                entry.id.term = entry.id.term.max(end.term);
                entry
            });
            entries.push(Entries::try_from(tail.collect::<Vec<_>>()).unwrap());
        }
        Ok(entries)
    }

    fn spoilt(&self, mut snapshot: Snapshot) -> Snapshot {
        match self.flaw {
            Flaw::SnapshotMembershipIsLost => snapshot.membership = self.initial_members.clone(),
            Flaw::SnapshotLearnersAreLost => snapshot.membership.learners.clear(),
            Flaw::SnapshotDataIsLost => snapshot.data = SnapshotData::default(),
            _ => {}
        }
        snapshot
    }
}

/// Returns the contents of a storage that has lost its snapshot.
fn without_snapshot(disk: &MemStorage, initial_members: Membership) -> MemStorage {
    let bare = MemStorage::with_membership(initial_members);
    if disk.first_index().unwrap() == LogIndex(1) && disk.last_index().unwrap() > LogIndex(0) {
        bare.append(&disk.entries(LogIndex(1), disk.last_index().unwrap(), usize::MAX).unwrap()).unwrap();
    }
    bare.set_hard_state(disk.hard_state());
    bare
}

fn without_context(run: &Entries) -> Entries {
    let entries = run.iter().map(|entry| {
        Proposal { kind: entry.kind(), ..Proposal::command(entry.data().clone()) }.into_entry(entry.id)
    });
    Entries::try_from(entries.collect::<Vec<_>>()).unwrap()
}

/// Returns the entries as they come from a storage that keeps only the steps of a change of membership.
fn without_base(run: &Entries) -> Entries {
    let entries = run.iter().map(|entry| {
        let Some(change) = change_in(entry) else { return entry.clone() };
        let data = ConfChange { base: None, ..change }.to_data();
        Proposal { kind: entry.kind(), ..Proposal::command(data) }.into_entry(entry.id)
    });
    Entries::try_from(entries.collect::<Vec<_>>()).unwrap()
}

fn change_in(entry: &Entry) -> Option<ConfChange> {
    ConfChange::from_data(entry.data()).filter(|_| entry.kind() == EntryKind::ConfChange)
}

impl StorageWriter for Flawed {
    type Reader = FlawedReader;

    fn reader(&self) -> FlawedReader {
        FlawedReader {
            disk: self.disk.clone(),
            flaw: self.flaw,
            last_when_made: self.disk.last_index().unwrap(),
            initial_members: self.initial_members.clone(),
            is_new: self.is_new,
            cached_term: RefCell::default(),
        }
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        if self.has_gap(ready)? {
            let gap = StorageError::Other("the entries would leave a gap".into());
            return if self.flaw == Flaw::GapIsIgnored { Ok(()) } else { Err(gap) };
        }
        self.must_sync |= ready.must_sync;
        if self.flaw == Flaw::SnapshotIsWrittenFirst {
            self.disk.stage(&Ready { snapshot: ready.snapshot.clone(), ..Ready::default() })?;
        }
        if self.flaw == Flaw::StagedIsTorn
            && let Some(hard_state) = ready.hard_state
        {
            self.disk.set_hard_state(hard_state);
        }
        if self.flaw == Flaw::UnsyncedIsDropped && !ready.must_sync {
            return Ok(());
        }
        let snapshot = ready.snapshot.as_ref().map(|snapshot| (**snapshot).clone());
        self.staged.push((ready.entries.clone(), ready.hard_state, snapshot));
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        if !std::mem::take(&mut self.must_sync) && self.flaw == Flaw::SyncNeedsMustSync {
            return Ok(());
        }
        self.write_staged()
    }

    fn reclaim_space(&mut self) {
        if self.flaw == Flaw::ReclaimingDropsEntries {
            let index = self.disk.hard_state().commit;
            let last = EntryId { term: self.disk.term(index).unwrap(), index };
            let membership = self.initial_members.clone();
            self.disk.compact(Snapshot { last, membership, data: SnapshotData::default() }, 0).unwrap();
        }
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        match self.flaw {
            Flaw::SavedIsInForce => Box::new(HastySaver(self.disk.clone())),
            Flaw::FailedSaveIsSaved => Box::new(CarelessSaver),
            _ => self.disk.snapshot_saver(),
        }
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.sync()?;
        let (index, snapshot) = (snapshot.last.index, self.spoilt(snapshot));
        let hard_state = self.disk.hard_state();
        let is_old = index <= self.disk.initial_state()?.snapshot_index;
        match self.flaw {
            Flaw::OldSnapshotIsOk if is_old => Ok(()),
            Flaw::OldSnapshotIsUnavailable if is_old => Err(StorageError::Unavailable(index)),
            Flaw::SnapshotTermIsIgnored if !is_old => {
                let last = EntryId { term: self.disk.term(index)?, index };
                self.disk.compact(Snapshot { last, ..snapshot }, keep)
            }
            Flaw::NothingIsKept => self.disk.compact(snapshot, 0),
            Flaw::OneTooFewIsKept => self.disk.compact(snapshot, keep.saturating_sub(1)),
            Flaw::KeepingMoreThanThereIsFails if keep > index.0 => Err(StorageError::Unavailable(index)),
            Flaw::OneTooManyIsDropped if index < self.disk.last_index()? => {
                let mut last = snapshot.last;
                last.index = index.next();
                last.term = self.disk.term(last.index)?;
                self.disk.compact(Snapshot { last, ..snapshot }, keep)
            }
            Flaw::CompactionForgetsVote => {
                self.disk.set_hard_state(HardState { vote: None, ..hard_state });
                self.disk.compact(snapshot, keep)
            }
            _ => self.disk.compact(snapshot, keep),
        }
    }
}

impl Storage for FlawedReader {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        let mut state = self.disk.initial_state()?;
        match self.flaw {
            Flaw::MembershipDoesNotSurvive if !self.is_new => state.membership = self.initial_members.clone(),
            Flaw::SnapshotIndexIsBeforeFirst => state.snapshot_index = self.disk.first_index()?.previous(),
            Flaw::EmptyMembershipIsReplaced if state.membership == Membership::default() => {
                state.membership = self.initial_members.clone();
            }
            Flaw::CommittedChangesAreApplied if state.snapshot_index == LogIndex::ZERO => {
                let committed = (1..=state.hard_state.commit.0).map(LogIndex);
                for run in committed.filter_map(|index| self.disk.entries(index, index, 0).ok()) {
                    let next = change_in(&run[0]).and_then(|change| state.membership.after(&change).ok());
                    state.membership = next.unwrap_or(state.membership);
                }
            }
            _ => {}
        }
        Ok(state)
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        let is_after_last = first > self.disk.last_index()?;
        match self.flaw {
            Flaw::LastIsExcluded if first < last => self.disk.entries(first, last.previous(), max_bytes),
            Flaw::BeforeFirstIsSkipped => {
                self.disk.entries(first.max(self.disk.first_index()?), last, max_bytes)
            }
            Flaw::AfterLastIsNothing if is_after_last => Ok(Entries::EMPTY),
            Flaw::PanicsAfterLast => {
                assert!(!is_after_last, "{first} is out of range");
                self.disk.entries(first, last, max_bytes)
            }
            Flaw::HeavyIsNothing if max_bytes == 0 => Ok(Entries::EMPTY),
            Flaw::WeightIsIgnored => self.disk.entries(first, last, usize::MAX),
            _ => self.disk.entries(first, last, max_bytes),
        }
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let first = self.disk.first_index()?;
        match self.flaw {
            Flaw::TermBeforeFirstIsForgotten if index.next() == first => Err(StorageError::Compacted(index)),
            Flaw::TermAfterLastIsZero if index > self.disk.last_index()? => Ok(Term::ZERO),
            Flaw::TermLongCompactedIsZero if index.next() < first => Ok(Term::ZERO),
            Flaw::TermsHave32Bits => Ok(Term(self.disk.term(index)?.0 % (1 << 32))),
            Flaw::TermIsCached => {
                let cached = self.cached_term.take().filter(|(cached, _)| *cached == index);
                let term = cached.map_or_else(|| self.disk.term(index), |(_, term)| Ok(term))?;
                self.cached_term.replace(Some((index, term)));
                Ok(term)
            }
            _ => self.disk.term(index),
        }
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        let first = self.disk.first_index()?;
        let is_empty = self.disk.last_index()? == LogIndex::ZERO;
        if self.flaw == Flaw::NewLogBeginsAtZero && is_empty { Ok(LogIndex::ZERO) } else { Ok(first) }
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.cached_term.take();
        if self.flaw == Flaw::EarlierReadersSeeNothing {
            return Ok(self.last_when_made);
        }
        // Like an ordered key-value store, return the index that has the greatest key.
        let indexes = self.disk.first_index()?.previous().0..=self.disk.last_index()?.0;
        Ok(LogIndex(indexes.max_by_key(|index| key(self.flaw, *index)).unwrap()))
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        if self.flaw == Flaw::EmptyLogHasSnapshot && self.disk.last_index()? == LogIndex::ZERO {
            let membership = self.initial_members.clone();
            return Ok(Some(Snapshot { last: EntryId::ZERO, membership, data: SnapshotData::default() }));
        }
        let Some(mut snapshot) = self.disk.snapshot()? else { return Ok(None) };
        if self.flaw == Flaw::SnapshotChangesWhileRead {
            snapshot.data = SnapshotData::from_source(Newest(self.disk.clone(), snapshot.data.size()));
        }
        Ok(Some(snapshot))
    }
}

/// Returns the key under which a storage with this bug keeps an entry.
fn key(flaw: Flaw, index: u64) -> Vec<u8> {
    match flaw {
        Flaw::KeysAreLittleEndian => index.to_le_bytes().into(),
        Flaw::KeysAreDecimal => index.to_string().into(),
        Flaw::KeysAreZeroPadded => format!("{index:010}").into(),
        Flaw::KeysAreVarints => postcard::to_vec(&index).unwrap(),
        Flaw::KeysHave32Bits => index.to_be_bytes()[4..].into(),
        _ => index.to_be_bytes().into(),
    }
}

/// Puts a snapshot in effect as soon as it is saved.
struct HastySaver(MemStorage);

impl SnapshotSaver for HastySaver {
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError> {
        let mut disk = self.0.clone();
        let snapshot = disk.snapshot_saver().save(last, membership, write)?;
        disk.compact(snapshot.clone(), u64::MAX)?;
        Ok(snapshot)
    }
}

/// Treats a partly written snapshot as complete if the state machine has given up.
struct CarelessSaver;

impl SnapshotSaver for CarelessSaver {
    fn save(
        &self,
        last: EntryId,
        membership: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError> {
        let mut data = Vec::new();
        let _ = write(&mut data);
        Ok(Snapshot { last, membership, data: data.into() })
    }
}

/// Reads each piece from the snapshot that is in effect at that moment.
struct Newest(MemStorage, u64);

impl SnapshotSource for Newest {
    fn size(&self) -> u64 {
        self.1
    }

    fn open(&self) -> io::Result<Box<dyn io::Read + Send>> {
        Ok(Box::new(NewestReader { disk: self.0.clone(), offset: 0 }))
    }
}

struct NewestReader {
    disk: MemStorage,
    offset: usize,
}

impl io::Read for NewestReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.disk.snapshot().unwrap().unwrap().data.to_bytes().unwrap();
        let mut rest = bytes.get(self.offset..).unwrap_or_default();
        let count = rest.read(buffer)?;
        self.offset += count;
        Ok(count)
    }
}
