//! Tests that backups are read as they were written, and that damaged files are refused.

use std::fs;

use tempfile::TempDir;

use super::*;
use crate::GroupId;

fn cluster() -> ClusterSummary {
    ClusterSummary { cluster: 7, clock_ms: 1_700_000_000_000, groups: 2, ..ClusterSummary::default() }
}

fn group(id: u32, name: &str) -> GroupSummary {
    let name = name.to_owned();
    GroupSummary { group: GroupId(id), name, index: 9, term: 2, ..GroupSummary::default() }
}

/// Returns a stream of another server, with a group whose state cannot be written to its end, and with one that can.
fn stream() -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut stream = BackupWriter::of_groups(&mut bytes).unwrap();
    let fail = |output: &mut dyn io::Write| {
        output.write_all(b"the first half").and_then(|()| output.flush())?;
        Err(io::Error::other("it cannot be encoded"))
    };
    stream.add_group(&group(2, "payments"), fail).unwrap();
    stream.add_group(&group(1, "orders"), |output| output.write_all(b"paint the fence")).unwrap();
    stream.finish().unwrap();
    bytes
}

/// Returns a small backup, in which a group is missing.
fn small() -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut backup = BackupWriter::begin(&mut bytes, &cluster()).unwrap();
    backup.copy_groups(&stream()[..]).unwrap();
    backup.add_group(&group(0, ""), |output| output.write_all(b"main")).unwrap();
    assert_eq!(backup.finish().unwrap().keys().collect::<Vec<_>>(), ["payments"]);
    bytes
}

#[test]
fn a_source_or_an_output_that_fails_is_an_error_and_no_missing_group() {
    let stream = stream();
    let copied = BackupWriter::of_groups(Vec::new()).unwrap().copy_groups(&stream[..stream.len() - 20]);
    assert!(matches!(copied, Err(Failure::Source(_))));
    let mut room = [0; 1000];
    let mut backup = BackupWriter::of_groups(&mut room[..]).unwrap();
    assert!(backup.add_group(&group(0, ""), |output| output.write_all(&[7; 1000])).is_err());
    assert!(backup.missing().is_empty());
}

fn file(bytes: &[u8]) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("small.backup");
    fs::write(&path, bytes).unwrap();
    (directory, path)
}

#[test]
fn a_backup_tells_what_it_contains_and_gives_it_back() {
    let (_directory, path) = file(&small());
    let backup = open(&path).unwrap();
    let groups = &backup.summary().groups;
    let found: Vec<_> =
        groups.iter().map(|group| (group.group.0, group.name.as_str(), group.bytes)).collect();
    assert_eq!(found, [(0, "", 4), (1, "orders", 15)]);
    let text = backup.to_string();
    assert!(text.ends_with("! the group payments is missing: it cannot be encoded"), "{text}");
    assert!(text.starts_with("cluster 0000000000000007, backed up at 2023-11-14T22:13:20Z"), "{text}");
    let states =
        backup.places.iter().map(|place| io::read_to_string(State::open(&path, *place).unwrap()).unwrap());
    assert_eq!(states.collect::<Vec<_>>(), ["main", "paint the fence"]);
}

#[test]
fn every_changed_byte_is_noticed() {
    let mut bytes = small();
    for at in 0..bytes.len() {
        for bit in [0x01, 0x80] {
            bytes[at] ^= bit;
            assert!(scan(&bytes[..]).is_err(), "byte {at}");
            bytes[at] ^= bit;
        }
    }
    assert!(scan(&bytes[..]).is_ok());
}

#[test]
fn every_truncation_and_every_addition_is_noticed() {
    let bytes = small();
    for length in 0..bytes.len() {
        assert!(scan(&bytes[..length]).is_err(), "{length} bytes");
    }
    assert!(scan(&[&bytes[..], &[0]].concat()[..]).is_err());
    let (_directory, path) = file(&bytes[..bytes.len() - 1]);
    let error = open(&path).unwrap_err().to_string();
    assert!(error.contains("small.backup cannot be restored: it is cut short"), "{error}");
}

#[test]
fn a_state_that_changes_after_the_check_is_not_given_out() {
    let bytes = small();
    let (_directory, path) = file(&bytes);
    let backup = open(&path).unwrap();
    let place = backup.places[1];
    let mut damaged = bytes;
    damaged[usize::try_from(place.offset).unwrap() + 14] ^= 1;
    fs::write(&path, damaged).unwrap();
    assert!(io::read_to_string(State::open(&path, place).unwrap()).is_err());
}

#[test]
fn large_states_are_cut_into_pieces() {
    let state = vec![7; 5 * records::PIECE_BYTES / 2];
    let mut bytes = Vec::new();
    let mut backup = BackupWriter::begin(&mut bytes, &cluster()).unwrap();
    backup
        .add_group(&group(0, ""), |output| state.chunks(1000).try_for_each(|part| output.write_all(part)))
        .unwrap();
    backup.finish().unwrap();
    assert!(bytes.len() < state.len() + 1000);
    let (_directory, path) = file(&bytes);
    let backup = open(&path).unwrap();
    let mut read = Vec::new();
    State::open(&path, backup.places[0]).unwrap().read_to_end(&mut read).unwrap();
    assert!(read == state);
}

fn names(directory: &TempDir) -> Vec<PathBuf> {
    fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name().into()).collect()
}

#[test]
fn a_file_has_its_name_when_it_is_complete() {
    let (directory, path) = file(b"the backup of yesterday");
    let stopped = save(&path, |output| {
        output.write_all(&small()[..100]).unwrap();
        output.flush().unwrap();
        assert!(matches!(save(&path, |_| Ok(Missing::new())), Err(BackupError::InUse(_))), "one at a time");
        Err(BackupError::NotTaken("the cluster has no leader".to_owned()))
    });
    assert!(stopped.unwrap_err().to_string().contains("no leader"));
    assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
    assert_eq!(names(&directory), [PathBuf::from("small.backup")]);

    // The unfinished file of a process that was killed.
    fs::write(directory.path().join("small.backup.unfinished"), vec![7; 10_000]).unwrap();
    save(&path, |output| Ok(output.write_all(b"today").map(|()| Missing::new()).unwrap())).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"today");
    assert_eq!(names(&directory), [PathBuf::from("small.backup")]);
}

#[test]
fn a_backup_in_which_groups_are_missing_replaces_no_other() {
    let (directory, path) = file(b"the backup of yesterday");
    for (asked, written) in [("small.backup", "small.backup.incomplete"), ("new.backup", "new.backup")] {
        let saved =
            save(&directory.path().join(asked), |output| Ok(copy(&small()[..], output, |_| {}).unwrap()));
        let error = saved.unwrap_err().to_string();
        assert!(error.contains(&format!("{written} is incomplete")) && error.contains("payments"), "{error}");
        assert_eq!(fs::read(directory.path().join(written)).unwrap(), small());
    }
    assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
}

#[cfg(target_os = "linux")]
#[test]
fn a_full_disk_ends_a_backup_and_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("small.backup");
    std::os::unix::fs::symlink("/dev/full", directory.path().join("small.backup.unfinished")).unwrap();
    let error = save(&path, |output| {
        let written = copy(&small()[..], output, |_| {});
        written.map_err(|_| BackupError::NotTaken("the connection is lost".to_owned()))
    });
    let error = error.unwrap_err().to_string();
    assert!(error.contains("small.backup") && error.contains("No space left"), "{error}");
    assert_eq!(names(&directory), [] as [PathBuf; 0]);
}
