//! Tests that backups round-trip and that corrupt backups are rejected.

#[cfg(unix)]
use std::os::unix::fs::symlink;
use std::{fs, io::Cursor};

use tempfile::TempDir;

use super::{stream::PART_BYTES, *};
use crate::{
    Server,
    data_dir::{example, initial_snapshot},
    group::MAIN_NAME,
    logging::discard,
    sessions::SystemState,
};

fn cluster() -> Manifest {
    Manifest { cluster: 7, clock_ms: 1_700_000_000_000, ..Manifest::default() }
}

fn group(id: u32, name: &str) -> GroupManifest {
    GroupManifest { id: GroupId(id), name: name.to_owned(), index: 9, term: 2, ..GroupManifest::default() }
}

/// Returns another server's backup stream with two groups: one that fails partway through, and one that is
/// complete.
fn stream() -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut stream = BackupWriter::begin(&mut bytes, &Manifest::default()).unwrap();
    let fail = |output: &mut dyn Write| {
        output.write_all(b"the first half").and_then(|()| output.flush())?;
        Err(io::Error::other("it cannot be encoded"))
    };
    stream.add_group(&group(1, MAIN_NAME), fail).unwrap();
    stream.add_group(&group(2, "orders"), |output| output.write_all(b"paint the fence")).unwrap();
    stream.finish().unwrap();
    bytes
}

/// Returns a small backup, in which the main group is missing.
fn small() -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut backup = BackupWriter::begin(&mut bytes, &cluster()).unwrap();
    let metadata = initial_snapshot(SystemState::new(0, 1), Some(&example(3, "orders").1));
    backup.add_group(&group(0, "(metadata)"), metadata).unwrap();
    backup.copy_groups(&stream()[..]).unwrap();
    assert_eq!(backup.finish().unwrap().missing().count(), 1);
    bytes
}

fn backup(bytes: &[u8]) -> Backup {
    Backup::from_reader(Cursor::new(bytes.to_vec()))
}

#[test]
fn source_or_output_failure_is_an_error_not_a_missing_group() {
    let (stream, mut sink) = (stream(), io::sink());
    let copied =
        BackupWriter::begin(&mut sink, &cluster()).unwrap().copy_groups(&stream[..stream.len() - 20]);
    assert!(matches!(copied, Err(CopyError::Source(_))));
    let mut room = &mut [0; 3_000][..];
    let mut backup = BackupWriter::begin(&mut room, &cluster()).unwrap();
    assert!(backup.add_group(&group(0, "(metadata)"), |output| output.write_all(&[7; 1_000])).is_err());
    assert_eq!(backup.manifest().missing().count(), 0);
}

#[test]
fn manifest_describes_the_contents_of_a_backup() {
    let manifest = backup(&small()).verify().unwrap();
    let orders = &manifest.groups[2];
    assert_eq!((&orders.name[..], orders.bytes, orders.blake2b.len()), ("orders", 15, 128));
    let text = manifest.to_string();
    assert!(text.ends_with("! the main group is missing: it cannot be encoded"), "{text}");
    assert!(text.starts_with("cluster 0000000000000007, backed up at 2023-11-14T22:13:20Z"), "{text}");
    assert!(Manifest { clock_ms: u64::MAX, ..manifest }.to_string().contains("9999"));
}

#[test]
fn verify_detects_corruption_of_any_byte() {
    let mut bytes = small();
    for at in 0..bytes.len() {
        for bit in [0x01, 0x80] {
            bytes[at] ^= bit;
            assert!(backup(&bytes).verify().is_err(), "byte {at}");
            bytes[at] ^= bit;
        }
    }
    backup(&bytes).verify().unwrap();
}

#[test]
fn truncation_and_concatenation_are_detected_but_padding_is_ignored() {
    let bytes = small();
    for length in 0..bytes.len() {
        let error = backup(&bytes[..length]).verify().unwrap_err().to_string();
        assert!(error.contains("cannot be restored: it is truncated"), "{length} bytes: {error}");
    }
    backup(&bytes.repeat(2)).verify().unwrap_err();
    backup(&[&bytes[..], &[7; 512]].concat()).verify().unwrap();
}

#[test]
fn large_state_is_split_into_ordered_parts() {
    let mut bytes = Vec::new();
    let mut writer = BackupWriter::begin(&mut bytes, &cluster()).unwrap();
    writer
        .add_group(&group(0, "(metadata)"), |output| output.write_all(&vec![7; 2 * PART_BYTES + 1]))
        .unwrap();
    writer.finish().unwrap();
    let mut reader = BackupReader::new(&bytes[..]);
    let members = [(); 6].map(|()| reader.next().unwrap());
    let parts = members[2..5].iter().map(|(_, name, content)| (&name[..], content.len()));
    assert!(parts.eq([
        ("0/state.00000000", PART_BYTES),
        ("0/state.00000001", PART_BYTES),
        ("0/state.00000002", 1)
    ]));
    bytes[2_048..][..2 * (512 + PART_BYTES)].rotate_left(512 + PART_BYTES);
    assert!(backup(&bytes).verify().unwrap_err().to_string().contains("not in the right order"));
}

#[test]
fn restored_directory_starts_only_if_verified_and_loss_is_accepted() {
    let (directory, bytes) = (tempfile::tempdir().unwrap(), small());
    let start = || Server::builder(directory.path()).logger(discard()).start(());
    let mut changed = bytes.clone();
    changed[bytes.windows(5).position(|word| word == b"fence").unwrap()] = b'p';
    let mut twice = bytes.clone();
    twice[bytes.windows(6).position(|word| word == br#""id":2"#).unwrap() + 5] = b'0';
    for corrupt in [&changed[..], &twice, &bytes[..bytes.len() - 1]] {
        let error = backup(corrupt).accept_loss().restore(directory.path(), |_| {}).unwrap_err();
        assert!(matches!(error, RecoveryError::BackupCorrupt(..)), "{error}");
        start().unwrap_err();
    }
    let error = backup(&bytes).restore(directory.path(), |_| {}).unwrap_err();
    assert!(
        matches!(&error, RecoveryError::LossNotAccepted(groups) if groups.contains("the main group")),
        "{error}"
    );
    start().unwrap_err();
    backup(&bytes).accept_loss().restore(directory.path(), |_| {}).unwrap();
    start().unwrap().call(()).unwrap();
}

#[test]
fn verify_rejects_unrestorable_backup_with_valid_hashes() {
    let mut metadata = Vec::new();
    initial_snapshot(SystemState::new(0, 1), Some(&example(3, "orders").1))(&mut metadata).unwrap();
    let (intact, undecodable) = (&metadata[..], &metadata[..metadata.len() - 1]);
    // Each case lists the group IDs and the state to store for each of them.
    let cases: [(&[u32], &[u8]); 4] =
        [(&[], intact), (&[1, 0], intact), (&[0], undecodable), (&[0, 2, 2], intact)];
    for (ids, state) in cases {
        let (directory, mut bytes) = (tempfile::tempdir().unwrap(), Vec::new());
        let mut writer = BackupWriter::begin(&mut bytes, &cluster()).unwrap();
        for id in ids {
            writer.add_group(&group(*id, "any"), |output| output.write_all(state)).unwrap();
        }
        writer.finish().unwrap();
        for result in [backup(&bytes).verify(), backup(&bytes).restore(directory.path(), |_| {})] {
            assert!(matches!(result, Err(RecoveryError::BackupCorrupt(..))), "{ids:?}: {result:?}");
        }
    }
}

fn file(bytes: &[u8]) -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("small.backup");
    fs::write(&path, bytes).unwrap();
    (directory, path)
}

fn names(directory: &TempDir) -> Vec<PathBuf> {
    fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name().into()).collect()
}

fn save(path: &Path, bytes: &[u8]) -> Result<(), RecoveryError> {
    let mut output = Output::create(path)?;
    let written = output.write_all(bytes).map(|()| cluster());
    output.finish(written.map_err(|_| "the connection is lost".to_owned()))
}

#[test]
fn backup_file_is_renamed_into_place_only_when_complete() {
    let (directory, path) = file(b"the backup of yesterday");
    let mut output = Output::create(&path).unwrap();
    output.write_all(b"to").unwrap();
    assert!(matches!(save(&path, b""), Err(RecoveryError::BackupInUse(_))), "one at a time");
    let stopped = output.finish(Err("the cluster has no leader".to_owned()));
    assert!(stopped.unwrap_err().to_string().contains("no leader"));
    assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
    assert_eq!(names(&directory), [PathBuf::from("small.backup")]);

    // Simulate a temporary file left behind by a killed process.
    fs::write(directory.path().join("small.backup.unfinished"), vec![7; 10_000]).unwrap();
    save(&path, b"today").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"today");
    assert_eq!(names(&directory), [PathBuf::from("small.backup")]);
}

#[test]
fn rewind_requires_file_or_empty_stream() {
    let (_directory, path) = file(b"");
    let (mut file, mut stream) = (Output::create(&path).unwrap(), Output::of_stream(Box::new(io::sink())));
    assert!(stream.rewind());
    [&mut file, &mut stream].into_iter().for_each(|output| output.write_all(b"first").unwrap());
    assert!(file.rewind() && !stream.rewind());
    file.write_all(b"2nd").unwrap();
    file.finish(Ok(cluster())).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"2nd");
}

#[cfg(unix)]
#[test]
fn links_are_followed_even_to_a_file_that_does_not_exist_yet() {
    let directory = tempfile::tempdir().unwrap();
    let [latest, nightly, file] = ["latest", "nightly", "file"].map(|name| directory.path().join(name));
    symlink("nightly", &latest).and_then(|()| symlink(&file, nightly)).unwrap();
    for content in [b"one", b"two"] {
        save(&latest, content).unwrap();
        assert!(latest.is_symlink() && fs::read(&file).unwrap() == content);
    }
    fs::remove_file(&file).and_then(|()| symlink(&latest, &file)).unwrap();
    assert!(matches!(save(&latest, b"a loop"), Err(RecoveryError::Io { .. })));
}

#[test]
fn incomplete_backup_keeps_existing_file() {
    let (directory, path) = file(b"the backup of yesterday");
    for (asked, written) in [("small.backup", "small.backup.incomplete"), ("new.backup", "new.backup")] {
        let mut output = Output::create(&directory.path().join(asked)).unwrap();
        let manifest = copy(&stream()[..], &mut output).unwrap();
        let error = output.finish(Ok(manifest)).unwrap_err().to_string();
        assert!(
            error.contains(&format!("{written} is incomplete")) && error.contains("main group"),
            "{error}"
        );
        assert_eq!(fs::read(directory.path().join(written)).unwrap(), stream());
    }
    assert_eq!(fs::read(&path).unwrap(), b"the backup of yesterday");
}

#[cfg(unix)]
#[test]
fn symlink_at_temporary_path_is_rejected() {
    let (directory, victim) = file(b"victim");
    let absent = directory.path().join("absent");
    for (name, target) in [("existing", &victim), ("dangling", &absent)] {
        let path = directory.path().join(name);
        symlink(target, path.with_extension("unfinished")).unwrap();
        let error = save(&path, b"today").unwrap_err().to_string();
        assert!(error.contains(".unfinished is not a regular file"), "{error}");
    }
    assert_eq!(fs::read(&victim).unwrap(), b"victim");
    assert!(!absent.exists());
}

#[test]
fn hard_link_at_temporary_path_is_replaced() {
    let (directory, victim) = file(b"victim");
    let path = directory.path().join("new");
    fs::hard_link(&victim, path.with_extension("unfinished")).unwrap();
    save(&path, b"today").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"today");
    assert_eq!(fs::read(&victim).unwrap(), b"victim");
}
