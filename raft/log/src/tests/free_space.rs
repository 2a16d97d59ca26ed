//! Tests disk space reporting.

use std::{io, sync::Mutex};

use slog::{Drain, Level, Never, OwnedKVList, Record};

use super::*;

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Drain for Lines {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        if record.level().is_at_least(Level::Info) && record.msg().to_string().contains("the disk") {
            self.0.lock().unwrap().push(record.msg().to_string());
        }
        Ok(())
    }
}

#[test]
fn low_disk_space_and_its_recovery_are_logged() {
    let (directory, files, lines) = (directory(), Observed::default(), Lines::default());
    files.set_free_bytes(7 * options(&files).segment_bytes);
    let logger = Logger::root(lines.clone(), o!());
    let mut storage = open_with(options(&files), directory.path(), logger).unwrap();
    let told = || {
        crate::logging::flush();
        std::mem::take(&mut *lines.0.lock().unwrap())
    };
    assert!(told().concat().contains("is almost full (0 MiB left); free some space"));

    // The log checks the free space when segments are created or removed.
    let mut fill =
        |from| (from..from + 20).for_each(|n| storage.write(&ready_of(run_of_bytes(1, n, n, 4000))).unwrap());
    fill(1);
    assert_eq!(told(), [""; 0], "the warning must be rate-limited");
    files.set_free_bytes(8 * options(&files).segment_bytes);
    fill(21);
    let over = told();
    assert!(over.len() == 1 && over[0].contains("has enough free space again"), "{over:?}");
}

#[test]
fn failed_segment_preallocation_raises_a_condition_unless_disk_is_full() {
    for (kind, is_raised) in [(io::ErrorKind::PermissionDenied, true), (io::ErrorKind::StorageFull, false)] {
        let (directory, files) = (directory(), Observed::default());
        let log = try_open_log(&files, directory.path()).unwrap();
        let mut storage = log.group(GroupId::DEFAULT, NodeId(1), initial_members()).unwrap();
        files.fail_always("create", kind);
        (1..=2).for_each(|index| storage.write(&ready_of(run_of_bytes(1, index, index, 4000))).unwrap());
        let conditions = format!("{:?}", log.open.shared.conditions.list());
        assert_eq!(conditions.contains("cannot preallocate the next log segment"), is_raised, "{conditions}");
    }
}

#[test]
fn used_bytes_excludes_preallocated_space() {
    let directory = directory();
    let options = DiskOptions { segment_bytes: 1 << 20, ..DiskOptions::default() };
    let usage = DiskLog::open(directory.path(), options, logger()).unwrap().disk_usage().unwrap();
    assert!(usage.used_bytes <= 8192 && usage.allocated_bytes >= 1 << 20, "{} bytes", usage.used_bytes);
}

/// Like ramfs, procfs reports that it has no blocks.
#[cfg(target_os = "linux")]
#[test]
fn zero_block_file_system_is_not_reported_full() {
    use crate::{FileSystem as _, LocalFileSystem};
    let error = LocalFileSystem.free_bytes(Path::new("/proc")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported);
}
