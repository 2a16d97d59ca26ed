//! The write path of one group: validates each `Ready` and stages it in the buffer shared by all groups.

use std::{fmt, io, sync::Arc};

use super::{
    disk_reader::DiskReader,
    error::OpenError,
    format::record::{Change, GroupFrame, LogStart},
    groups::GroupLog,
    snapshot::DiskSaver,
    writer::{invalid, open_log::OpenLog},
};
use crate::consensus::{
    Entries, EntryId, HardState, LogIndex, Membership, Ready, Snapshot, SnapshotSaver, StorageError,
    StorageWriter,
};

/// The buffer size for copying a snapshot.
const COPY_BYTES: usize = 256 << 10;

/// The durable storage of one group in a [`DiskLog`](super::DiskLog): its hard state, entries and snapshots.
/// See the [crate documentation](super) for how it works.
///
/// Dropping the storage closes the group. Synced data is durable, but data that was only staged may be lost.
pub struct DiskStorage {
    pub(super) log: Arc<OpenLog>,
    pub(super) group: Arc<GroupLog>,
    /// The hard state after the last staged `Ready`.
    hard_state: HardState,
    /// Whether `hard_state` still has to be staged.
    is_hard_state_dirty: bool,
    /// The ID of the last entry, whether durable or only staged.
    last: EntryId,
}

impl fmt::Debug for DiskStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskStorage").field("directory", &self.log.shared.directory).finish_non_exhaustive()
    }
}

impl DiskStorage {
    /// Opens the storage of a group. No other `DiskStorage` of this group may be open, and nothing may be
    /// staged for the group except its creation.
    pub(super) fn new(log: Arc<OpenLog>, group: Arc<GroupLog>) -> Self {
        let (hard_state, last) = {
            let state = group.state.read();
            (state.hard_state, state.last_id())
        };
        Self { log, group, hard_state, is_hard_state_dirty: false, last }
    }

    /// Returns the log's ID, a random number chosen when the log was created. A changed ID means that the
    /// server lost its disk.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.log.shared.log
    }

    /// Saves a snapshot as a [`SnapshotSaver`] does, except that the `write` closure may borrow the data that
    /// it writes.
    ///
    /// # Errors
    /// [`OpenError`] if `write` or the disk fails.
    pub fn save_snapshot(
        &self,
        last: EntryId,
        membership: &Membership,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<Snapshot, OpenError> {
        self.reader().save_snapshot(last, membership, write)?;
        self.reader().open_snapshot(last)
    }

    /// Returns the ID of the entry before `first`.
    fn predecessor(&self, first: EntryId) -> Result<EntryId, StorageError> {
        let index = first.index.previous();
        if first.index <= self.hard_state.commit.min(self.last.index) {
            return Err(invalid(format!("entry {first} would replace a committed one")));
        }
        if index > self.last.index {
            return Err(StorageError::Unavailable(index));
        }
        if index == self.last.index {
            return Ok(self.last);
        }
        let staged = self.log.writer()?.staged.term(self.group.id, index);
        let term = match staged {
            Some(term) => term,
            None => self.group.state.read().term(index)?,
        };
        Ok(EntryId { term, index })
    }

    /// Stages a `Ready` that contains a snapshot, entries, or both.
    fn stage_entries(&self, ready: &Ready, hard_state: HardState) -> Result<(), StorageError> {
        let first = ready.entries.iter().find_map(Entries::first_id);
        let base = match (&ready.snapshot, first) {
            (Some(snapshot), _) => snapshot.last,
            (None, Some(first)) => self.predecessor(first)?,
            (None, None) => return Ok(()),
        };
        check_contiguous(&ready.entries, base)?;
        let mut change = Change::Append;
        if let Some(snapshot) = &ready.snapshot {
            // Save the snapshot before taking the writer's lock, so that the other groups do not have to wait
            // for it.
            self.save_copy(snapshot)?;
            change = Change::Install(self.start(snapshot, base));
        }
        let mut writer = self.log.writer()?;
        writer.collect_garbage(ready.entries.iter().map(|run| run.bytes() as u64).sum())?;
        writer.stage(
            GroupFrame::new(self.group.id, hard_state, change),
            ready.entries.iter().flat_map(|run| run.iter()),
        )
    }

    /// Stages the hard state, unless an earlier frame contains it.
    fn stage_hard_state(&mut self) -> Result<(), StorageError> {
        if self.is_hard_state_dirty {
            let mut writer = self.log.writer()?;
            writer.collect_garbage(0)?;
            writer
                .stage(GroupFrame::new(self.group.id, self.hard_state, Change::Append), std::iter::empty())?;
            self.is_hard_state_dirty = false;
        }
        Ok(())
    }

    /// Returns the [`LogStart`] for a log with `snapshot` whose first entry follows `base`.
    fn start(&self, snapshot: &Snapshot, base: EntryId) -> LogStart {
        let replica = self.group.state.read().start.replica;
        LogStart { snapshot: snapshot.last, base, replica, membership: snapshot.membership.clone() }
    }

    /// Saves a snapshot to a file, unless this log already has it.
    fn save_copy(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        if self.group.has_snapshot(snapshot.last) {
            return Ok(());
        }
        let saved = self.reader().save_snapshot(snapshot.last, &snapshot.membership, |output| {
            io::copy(&mut io::BufReader::with_capacity(COPY_BYTES, snapshot.data.open()?), output).map(drop)
        });
        saved.map_err(OpenError::into_retryable)
    }

    /// Returns the log's base after compacting to `snapshot` while retaining the last `keep` entries it
    /// covers.
    fn new_base(&self, snapshot: EntryId, keep: u64) -> Result<EntryId, StorageError> {
        let state = self.group.state.read();
        if snapshot.index <= state.start.snapshot.index {
            return Err(StorageError::Compacted(snapshot.index));
        }
        if state.term(snapshot.index)? != snapshot.term {
            return Err(invalid(format!("snapshot {snapshot} does not belong to this log")));
        }
        let index = LogIndex(snapshot.index.0.saturating_sub(keep)).max(state.base().index);
        Ok(EntryId { index, term: state.term(index)? })
    }
}

impl StorageWriter for DiskStorage {
    type Reader = DiskReader;

    fn reader(&self) -> DiskReader {
        DiskReader { shared: Arc::clone(&self.log.shared), group: Arc::clone(&self.group) }
    }

    /// Stages `ready` for the next `sync`. Even after [`StorageError::Full`], votes can still be persisted
    /// until the reserved space at the end of the segment runs out.
    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.log.shared.check()?;
        let hard_state = ready.hard_state.unwrap_or(self.hard_state);
        let last_entry = ready.entries.iter().rev().find_map(Entries::last_id);
        let last = last_entry.or(ready.snapshot.as_ref().map(|snapshot| snapshot.last));
        let commit = hard_state.commit;
        let end = last.unwrap_or(self.last);
        // A log that is missing a committed entry could not be reopened.
        if commit > end.index {
            return Err(invalid(format!("entry {commit} is committed, but the log ends at {end}")));
        }
        if let Some(last) = last {
            self.stage_entries(ready, hard_state)?;
            self.is_hard_state_dirty = false;
            self.last = last;
        } else if hard_state != self.hard_state {
            self.is_hard_state_dirty = true;
        }
        self.hard_state = hard_state;
        if !ready.must_sync {
            return Ok(());
        }
        // Stage the hard state now, so that the votes of all groups share one fsync. If it were staged only
        // by `sync`, each group would need its own fsync in a failover.
        match self.stage_hard_state() {
            // Ignore a full disk here: `sync` tries again and reports the error.
            Err(StorageError::Full(_)) => Ok(()),
            staged => staged,
        }
    }

    /// Flushes the staged data of all groups. If several groups sync one after another, only the first has to
    /// wait for the disk.
    fn sync(&mut self) -> Result<(), StorageError> {
        self.stage_hard_state()?;
        let mut writer = self.log.writer()?;
        writer.flush()?;
        debug_assert_eq!(
            self.group.state.read().last_id().index,
            self.last.index,
            "sync must publish all staged entries"
        );
        debug_assert_eq!(
            self.group.state.read().hard_state,
            self.hard_state,
            "sync must publish the staged hard state"
        );
        Ok(())
    }

    /// Fails if the current segment is half full and the next one cannot be preallocated. The remaining half
    /// is left for commands that were already accepted, for elections, and for the snapshot record that frees
    /// old segments.
    fn check_space(&self) -> Result<(), StorageError> {
        let writer = self.log.writer()?;
        if !writer.staged.is_half_full() {
            return Ok(());
        }
        match writer.background.confirm_failure() {
            Some(failure) => Err(StorageError::Full(
                failure
                    .descriptor_error()
                    .unwrap_or_else(|| io::Error::new(io::ErrorKind::StorageFull, failure)),
            )),
            None => Ok(()),
        }
    }

    fn reclaim_space(&mut self) {
        if let Ok(mut writer) = self.log.writer()
            && writer.staged.is_half_full()
            && writer.confirm().is_ok()
        {
            writer.background.request_spare();
        }
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        Box::new(DiskSaver(self.reader()))
    }

    fn on_compaction_needed(&mut self, call: Box<dyn Fn() + Send + Sync>) {
        self.group.usage.lock().on_compaction_needed = Some(call);
    }

    fn retain_kept_entries(&mut self, max_bytes: u64) {
        self.group.usage.lock().retention_bytes = max_bytes;
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.sync()?;
        let start = self.start(&snapshot, self.new_base(snapshot.last, keep)?);
        self.save_copy(&snapshot)?;
        self.log.writer()?.write_compaction(&self.group, self.hard_state, start)
    }
}

impl Drop for DiskStorage {
    fn drop(&mut self) {
        let usage = std::mem::take(&mut *self.group.usage.lock());
        debug_assert!(usage.is_open, "a group must be marked open while its `DiskStorage` exists");
    }
}

/// Checks that `runs` are contiguous and start right after `base`. Each run is already contiguous internally.
fn check_contiguous(runs: &[Entries], base: EntryId) -> Result<(), StorageError> {
    let mut previous = base;
    for (first, last) in runs.iter().filter_map(|run| run.first_id().zip(run.last_id())) {
        if first.index != previous.index.next() || first.term < previous.term {
            return Err(invalid(format!("entry {first} cannot follow entry {previous}")));
        }
        previous = last;
    }
    Ok(())
}
