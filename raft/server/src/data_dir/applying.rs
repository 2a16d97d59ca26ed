//! The `applying` file, which records the replicas' apply progress across restarts.
//!
//! The file has each replica's applied index, which an in-memory state machine would otherwise lose. If the next
//! build of the application fails on a command that was already applied, that command must not be skipped. A replica
//! must not wait for the disk after each batch, so the index is written in the background, and when the replica stops.
//!
//! The file also lets a server identify a state machine call that keeps crashing the process, for example
//! with a stack overflow or a panic under `panic = "abort"`.
//!
//! A crashing call belongs to an entry that is already in the log, so it recurs during log replay at startup.
//! A replica writes its [`Marker`] only during that replay. Markers are not fsynced, because the page cache
//! survives a process crash. A marker normally covers a whole batch, but once a startup finds a leftover
//! marker, the replicas write one per call.
//!
//! A call that was in progress during a crash is a **suspect** until it returns. One crash is not enough to
//! blame it, because the process may have been killed, or crashed by another group's call. After the second
//! crash, the call is rejected.
//!
//! The file is best-effort, so errors and corrupt records are ignored.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use serde::{Deserialize, Serialize};

use crate::{
    env::sync::Mutex,
    error::ServerError,
    group::GroupId,
    log::{File, FileSystem, OpenMode},
    node::Method,
    util::{atomic_file, codec, resource_errors::is_corruption},
};

/// The size of a record: a checksum, the length of the value, and the encoded group and its [`Record`],
/// followed by zeros.
const RECORD_BYTES: usize = 128;

/// How many suspects fit into a record.
const MAX_SUSPECTS: usize = 8;

/// A state machine method call for the log entry at `index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) index: u64,
    pub(crate) method: Method,
}

/// A replica's current activity. A marker found at startup means that the process died during that activity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Marker {
    /// Applying a batch. Costs two writes per batch.
    Batch,
    /// Executing this call. Costs one write per call.
    Call(Call),
}

/// One group's record in the file.
#[derive(Clone, Default)]
struct Record {
    /// The record's slot number in the file.
    position: u64,
    /// The last entry that the replica has applied, in this run or an earlier one.
    applied: u64,
    marker: Option<Marker>,
    /// Suspect calls, each listed once per crash.
    suspects: Vec<Call>,
}

/// The `applying` file.
pub(crate) struct ApplyingFile {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    records: Mutex<BTreeMap<GroupId, Record>>,
    /// The groups whose applied index is newer than the one in the file.
    dirty: Mutex<BTreeSet<GroupId>>,
    /// Serializes writes, so that an older record cannot overwrite a newer one.
    writing: Mutex<()>,
    /// Record slots of removed groups, which are reused before the file grows.
    free: Mutex<Vec<u64>>,
    /// The position after the last record.
    end: AtomicU64,
    /// Whether the previous process died while a marker was set.
    was_aborted: bool,
}

/// Writes the markers of one replica.
pub(crate) struct CrashLoopDetector {
    applying: Arc<ApplyingFile>,
    group: GroupId,
    /// The last log index when the replica started.
    pub(crate) until: u64,
    /// The suspect calls when the replica started.
    suspects: Vec<Call>,
    /// The marker currently in the file.
    written: Option<Marker>,
}

impl Record {
    fn on_start(&mut self, was_aborted: bool) {
        if let Some(Marker::Call(call)) = self.marker.take() {
            self.suspects.insert(0, call);
        }
        // After a clean stop, keep only one suspect, so that a rejected call gets another try: the
        // application may have been fixed. After a crash, keep more, or else calls in two groups could take
        // turns crashing the process.
        self.suspects.truncate(if was_aborted { MAX_SUSPECTS } else { 1 });
    }
}

impl ApplyingFile {
    /// Reads the records left by the previous run.
    pub(crate) fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, ServerError> {
        let bytes = match atomic_file::read(&*files, &path) {
            Ok(bytes) => bytes,
            Err(error) if is_corruption(&error) => {
                // An unreadable page cannot be partially overwritten either, so the markers need a new file.
                let _removed = files.remove(&path);
                Vec::new()
            }
            Err(cause) => return Err(ServerError::Directory { path, cause }),
        };
        let records = (0..).zip(bytes.chunks(RECORD_BYTES)).filter_map(|(position, record)| {
            let (length, value) = atomic_file::check(record)?.split_first()?;
            let (group, applied, marker, suspects) =
                codec::decode(value.get(..usize::from(*length))?).ok()?;
            Some((group, Record { position, applied, marker, suspects }))
        });
        let end = AtomicU64::new((bytes.len() / RECORD_BYTES) as u64);
        let records: BTreeMap<_, _> = records.collect();
        let was_aborted = records.values().any(|record| record.marker.is_some());
        let marked = records.iter().filter(|(_, it)| it.marker.is_some() || !it.suspects.is_empty());
        let marked: Vec<_> = marked.map(|(group, _)| *group).collect();
        let applying = Self {
            records: Mutex::new(records),
            dirty: Mutex::default(),
            writing: Mutex::default(),
            free: Mutex::default(),
            end,
            files,
            path,
            was_aborted,
        };
        for group in marked {
            let _written = applying.write(group, false, |record| record.on_start(was_aborted));
        }
        Ok(applying)
    }

    /// Returns the detector for a replica that starts with a log up to `until`.
    pub(crate) fn detector(self: &Arc<Self>, group: GroupId, until: u64) -> CrashLoopDetector {
        let suspects = self.records.lock().get(&group).map(|it| it.suspects.clone()).unwrap_or_default();
        CrashLoopDetector { applying: Arc::clone(self), group, until, suspects, written: None }
    }

    /// Returns the last entry that the group's replica has applied in any run, or 0.
    pub(crate) fn applied(&self, group: GroupId) -> u64 {
        self.records.lock().get(&group).map_or(0, |record| record.applied)
    }

    /// Notes a replica's applied index for the next [`flush`](Self::flush). Does no I/O.
    pub(crate) fn on_applied(&self, group: GroupId, applied: u64) {
        if applied > self.applied(group) {
            self.update(group, |record| record.applied = applied);
            self.dirty.lock().insert(group);
        }
    }

    /// Writes the applied index of a stopping replica.
    pub(crate) fn on_stopped(&self, group: GroupId, applied: u64) {
        self.on_applied(group, applied);
        let is_dirty = self.dirty.lock().contains(&group);
        if is_dirty {
            let _written = self.flush();
        }
    }

    pub(crate) fn is_dirty(&self) -> bool {
        !self.dirty.lock().is_empty()
    }

    /// Writes the applied indexes that have changed, without an fsync. After an error, the next call tries again.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let file = self.open_for_writing()?;
        let dirty = self.dirty.lock().clone();
        for group in dirty {
            self.dirty.lock().remove(&group);
            if let Err(error) = self.write_record(&*file, group) {
                self.dirty.lock().insert(group);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Frees the records of removed groups. Their bytes can stay in the file until overwritten, because group
    /// IDs are never reused.
    pub(crate) fn forget(&self, was_removed: impl Fn(GroupId) -> bool) {
        let mut records = self.records.lock();
        let removed: Vec<_> = records.keys().copied().filter(|group| was_removed(*group)).collect();
        self.free.lock().extend(removed.iter().filter_map(|group| Some(records.remove(group)?.position)));
    }

    /// Changes a group's record in memory and in the file.
    fn write(&self, group: GroupId, syncs: bool, change: impl FnOnce(&mut Record)) -> io::Result<()> {
        self.update(group, change);
        let file = self.open_for_writing()?;
        self.write_record(&*file, group)?;
        if syncs { file.sync_data() } else { Ok(()) }
    }

    /// Changes a group's record in memory.
    fn update(&self, group: GroupId, change: impl FnOnce(&mut Record)) {
        let position = || self.free.lock().pop().unwrap_or_else(|| self.end.fetch_add(1, Ordering::Relaxed));
        let new = || Record { position: position(), ..Record::default() };
        change(self.records.lock().entry(group).or_insert_with(new));
    }

    fn open_for_writing(&self) -> io::Result<Box<dyn File>> {
        // Another thread may create the file concurrently.
        let open = |mode| self.files.open(&self.path, mode);
        open(OpenMode::ReadWrite)
            .or_else(|_| open(OpenMode::CreateNew))
            .or_else(|_| open(OpenMode::ReadWrite))
    }

    /// Writes a group's current record, unless the group was removed.
    fn write_record(&self, file: &dyn File, group: GroupId) -> io::Result<()> {
        let _writing = self.writing.lock();
        let record = self.records.lock().get(&group).cloned();
        let Some(Record { position, applied, marker, suspects }) = record else { return Ok(()) };
        let mut value = codec::encode(&(group, applied, marker, suspects)).to_vec();
        value.insert(0, u8::try_from(value.len()).unwrap_or_default());
        value.resize(RECORD_BYTES - size_of::<u32>(), 0);
        file.write_all_at(&atomic_file::with_checksum(&value), position * RECORD_BYTES as u64)
    }
}

impl CrashLoopDetector {
    /// Records the start of `call`. Returns `false` instead if the process has crashed during this call
    /// twice.
    pub(crate) fn begin(&mut self, call: Call) -> bool {
        let is_allowed = self.suspects.iter().filter(|it| **it == call).count() < 2;
        let names_calls = self.applying.was_aborted || !self.suspects.is_empty();
        self.set(is_allowed.then_some(if names_calls { Marker::Call(call) } else { Marker::Batch }));
        is_allowed
    }

    /// Records that the calls of a batch have returned.
    pub(crate) fn end_batch(&mut self) {
        self.set(None);
    }

    fn set(&mut self, marker: Option<Marker>) {
        let before = mem::replace(&mut self.written, marker);
        if before == marker {
            return;
        }
        // Without an fsync, a power failure could resurrect the marker of a call that returned long ago.
        let syncs = marker.is_none() && matches!(before, Some(Marker::Call(_)));
        let _written = self.applying.write(self.group, syncs, |record| {
            if let Some(Marker::Call(returned)) = mem::replace(&mut record.marker, marker) {
                record.suspects.retain(|it| *it != returned && it.index >= returned.index);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::env;

    /// Simulates a server run that applies ten entries in each of two groups, crashing at entry `ends_at` of
    /// the second. Returns the rejected entry, if any.
    fn run(directory: &Path, ends_at: Option<u64>) -> Option<u64> {
        let applying = Arc::new(ApplyingFile::open(env::file_system(), directory.join("applying")).unwrap());
        for group in [GroupId::MAIN, GroupId(u32::MAX)] {
            let mut detector = applying.detector(group, 10);
            for index in 1..=10 {
                if !detector.begin(Call { index, method: Method::Apply }) {
                    detector.end_batch();
                    return Some(index);
                }
                if group != GroupId::MAIN && ends_at == Some(index) {
                    return None;
                }
            }
            detector.end_batch();
        }
        None
    }

    #[cfg(unix)]
    #[test]
    fn unreadable_applying_file_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        // A symlink to a directory can be opened, but neither read nor written.
        std::os::unix::fs::symlink(".", directory.path().join("applying")).unwrap();
        assert_eq!([Some(7); 4].map(|ends_at| run(directory.path(), ends_at))[3], Some(7));
    }

    #[cfg(unix)]
    #[test]
    fn markers_are_not_written_through_a_symlink() {
        let directory = tempfile::tempdir().unwrap();
        let victim = directory.path().join("victim");
        std::fs::write(&victim, "victim").unwrap();
        std::os::unix::fs::symlink(&victim, directory.path().join("applying")).unwrap();
        run(directory.path(), Some(7));
        assert_eq!(std::fs::read(&victim).unwrap(), b"victim");
    }

    #[test]
    fn out_of_memory_is_not_treated_as_empty_file() {
        let directory = tempfile::tempdir().unwrap();
        run(directory.path(), Some(7));
        let files = observed_files::Observed::default();
        files.fail_reads(&[io::ErrorKind::OutOfMemory]);
        assert!(ApplyingFile::open(Arc::new(files), directory.path().join("applying")).is_err());
    }

    #[test]
    fn call_is_rejected_after_three_crashes_and_retried_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let rejected = [Some(7); 6].map(|ends_at| run(directory.path(), ends_at));
        assert_eq!(rejected, [None, None, None, Some(7), None, Some(7)]);
        assert_eq!([None; 2].map(|ends_at| run(directory.path(), ends_at)), [None; 2], "the bug is fixed");
    }

    #[test]
    fn crashing_calls_of_two_groups_are_both_rejected_after_five_starts() {
        // Bit `n` of `winners` says which group is the first to reach its fatal call at start `n`.
        for winners in 0..64_u32 {
            let directory = tempfile::tempdir().unwrap();
            let stays_up = |start: u32| {
                let applying = Arc::new(
                    ApplyingFile::open(env::file_system(), directory.path().join("applying")).unwrap(),
                );
                let first = winners >> start & 1;
                let mut detectors = [first, 1 - first].map(|it| applying.detector(GroupId(it + 1), 9));
                let call = |index| Call { index, method: Method::Apply };
                // The slower group is interrupted at an earlier call.
                assert!((1..=1 + u64::from(start % 3)).all(|index| detectors[1].begin(call(index))));
                detectors.iter_mut().all(|detector| !(1..=5).all(|index| detector.begin(call(index))))
            };
            assert_eq!((0..6).position(stays_up), Some(5), "{winners:b}");
        }
    }

    #[test]
    fn cleared_call_marker_is_fsynced_without_suspects() {
        let directory = tempfile::tempdir().unwrap();
        run(directory.path(), Some(7));
        let files = observed_files::Observed::default();
        let applying = ApplyingFile::open(Arc::new(files.clone()), directory.path().join("applying"));
        let mut detector = Arc::new(applying.unwrap()).detector(GroupId::MAIN, 10);
        assert!(detector.begin(Call { index: 1, method: Method::Apply }));
        files.take_calls();
        detector.end_batch();
        assert_eq!(files.take_calls().last().unwrap(), "sync applying");
    }

    #[test]
    fn applied_index_never_decreases() {
        let directory = tempfile::tempdir().unwrap();
        let open = || ApplyingFile::open(env::file_system(), directory.path().join("applying")).unwrap();
        [9, 4].into_iter().for_each(|applied| open().on_stopped(GroupId::MAIN, applied));
        run(directory.path(), None);
        assert_eq!(open().applied(GroupId::MAIN), 9);
    }

    #[test]
    fn failed_flush_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let parent = directory.path().join("missing");
        let open = || ApplyingFile::open(env::file_system(), parent.join("applying")).unwrap();
        let applying = open();
        applying.on_applied(GroupId::MAIN, 7);
        applying.flush().unwrap_err();
        std::fs::create_dir(&parent).unwrap();
        applying.flush().unwrap();
        assert!(!applying.is_dirty());
        assert_eq!(open().applied(GroupId::MAIN), 7);
    }

    #[test]
    fn crashes_at_different_calls_reject_no_call() {
        let directory = tempfile::tempdir().unwrap();
        for ends_at in [3, 4, 5, 4, 9, 2, 1, 3, 2] {
            assert_eq!(run(directory.path(), Some(ends_at)), None);
        }
    }

    #[test]
    fn records_of_removed_groups_are_reused() {
        let directory = tempfile::tempdir().unwrap();
        let open = || ApplyingFile::open(env::file_system(), directory.path().join("applying")).unwrap();
        open().on_stopped(GroupId::MAIN, 7);
        for group in 2..20 {
            let applying = open();
            applying.forget(|other| other != GroupId::MAIN);
            applying.on_stopped(GroupId(group), 5);
        }
        assert_eq!([1, 18, 19].map(|group| open().applied(GroupId(group))), [7, 0, 5]);
        assert_eq!(std::fs::read(directory.path().join("applying")).unwrap().len(), 2 * RECORD_BYTES);
    }
}
