//! Tests which state is recovered after the process stops at various points.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Cursor},
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering},
};

use super::*;
use crate::{
    consensus::EntryId,
    env::thread_role::{THREAD_ROLE, ThreadRole},
    node::StateMachine as _,
    replica::test_support::{Host, ReplicaMachine},
    sessions::{SessionCommand, SnapshotHeader, StoredSessions, SystemState},
};

/// A state machine that stores lines in a file. Restored lines are durable immediately, and all others after
/// the next sync.
struct Lines {
    directory: PathBuf,
    open: Vec<String>,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Lines {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let stored = fs::read(directory.join("metadata")).ok();
        let metadata = stored.map(|bytes| crate::state::decode(&bytes)).transpose()?.unwrap_or_default();
        Ok(Self { directory: directory.to_owned(), open: Vec::new(), metadata })
    }

    fn all(&self) -> Vec<String> {
        let durable = fs::read_to_string(self.directory.join("lines")).unwrap_or_default();
        durable.lines().map(str::to_owned).chain(self.open.clone()).collect()
    }

    fn write(&self, lines: &[String]) -> io::Result<()> {
        fs::write(self.directory.join("lines"), lines.join("\n"))
    }
}

impl OnDiskStateMachine for Lines {
    type Command = String;
    type Reply = usize;
    type Query = ();
    type Answer = ();
    type View = Vec<String>;

    fn apply(&mut self, line: String) -> Result<usize, DatabaseError> {
        self.open.push(line);
        Ok(self.all().len())
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<usize>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.write(&self.all())?;
        self.open.clear();
        Ok(fs::write(self.directory.join("metadata"), crate::state::encode(&self.metadata)?)?)
    }

    fn view(&self) -> Result<Vec<String>, DatabaseError> {
        Ok(self.all())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let file = |name: &str| {
            let bytes = fs::read(self.directory.join(name))?;
            io::Result::Ok(SnapshotFile::new(name, bytes.len() as u64, move |buffer, offset| {
                Cursor::new(&bytes[usize::try_from(offset).unwrap()..]).read_exact(buffer)
            }))
        };
        Ok(DatabaseSnapshot::Files(vec![file("lines")?, file("metadata")?]))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut byte = [0];
        let mut text = String::new();
        while snapshot.read(&mut byte)? > 0 {
            text.push(char::from(byte[0]));
            self.write(&[text.clone()])?;
        }
        Ok(())
    }

    fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

/// Opens the state machine as a node does. Also returns the applied index recorded in its metadata.
fn open(host: &Host, node: u64) -> (ReplicaMachine, u64) {
    let (machine, applied) = host.start(node, OnDisk::new(Lines::open));
    (machine, applied.index.0)
}

fn apply(machine: &mut ReplicaMachine, line: &str) {
    let command = SessionCommand::Plain(crate::state::encode(&line.to_owned()).unwrap());
    assert!(machine.apply_next(command.encode()).unwrap().is_some());
}

fn save(machine: &mut ReplicaMachine, line: &str) {
    apply(machine, line);
    machine.sync().unwrap();
}

fn lines(machine: &ReplicaMachine) -> Vec<String> {
    machine.view()
}

/// Restores a snapshot at index 9 that consists of the library's header followed by `state`.
fn restore(machine: &mut ReplicaMachine, state: &[u8]) -> Result<(), DatabaseError> {
    let mut header = Vec::new();
    SnapshotHeader { system: SystemState::new(0, 1), sessions: StoredSessions::default() }
        .write(&mut header)?;
    machine.restore(EntryId::new(1, 9), &mut header.chain(state))
}

#[test]
fn state_reopens_at_its_last_sync() {
    let host = Host::new();
    let (mut machine, applied) = open(&host, 1);
    assert_eq!(applied, 0);
    save(&mut machine, "synced");
    apply(&mut machine, "not synced");
    assert_eq!(lines(&machine), ["synced", "not synced"]);
    drop(machine);
    let (machine, applied) = open(&host, 1);
    assert_eq!((lines(&machine), applied), (vec!["synced".to_owned()], 1));
}

/// If the process exits while restoring a snapshot, the old state is gone and the new one is incomplete. The
/// node still has the snapshot in its log and restores it again.
#[test]
fn partly_restored_state_is_discarded() {
    let host = Host::new();
    let (mut machine, _) = open(&host, 1);
    save(&mut machine, "old");
    restore(&mut machine, b"\x01new").unwrap();
    assert_eq!(lines(&machine), ["new"]);
    // The process exits before the next commit.
    drop(machine);
    let (mut machine, applied) = open(&host, 1);
    assert_eq!((lines(&machine), applied), (vec![], 0));
    restore(&mut machine, b"\x01new").unwrap();
    machine.sync().unwrap();
    drop(machine);
    let (machine, applied) = open(&host, 1);
    assert_eq!((lines(&machine), applied), (vec!["new".to_owned()], 9));
}

#[test]
fn recreated_replica_starts_without_the_previous_replicas_state() {
    let host = Host::new();
    save(&mut open(&host, 1).0, "old");
    let (machine, applied) = open(&host, 2);
    assert_eq!((lines(&machine), applied), (vec![], 0));
    let left: Vec<_> = fs::read_dir(host.states()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name.to_string_lossy().starts_with("7-2")), "{left:?}");
}

/// A test cannot mount a volume, so a symbolic link stands for one.
#[cfg(unix)]
#[test]
fn restore_replaces_only_the_contents_of_a_volume() {
    let host = Host::new();
    let volume = tempfile::tempdir().unwrap();
    fs::create_dir(volume.path().join("lost+found")).unwrap();
    fs::create_dir_all(host.states()).unwrap();
    std::os::unix::fs::symlink(volume.path(), host.states().join("7-1")).unwrap();
    let (mut machine, _) = open(&host, 1);
    save(&mut machine, "old");
    fs::create_dir_all(volume.path().join("tables/old")).unwrap();
    restore(&mut machine, b"\x01new").unwrap();
    assert_eq!(fs::read_to_string(volume.path().join("lines")).unwrap(), "new");
    assert!(volume.path().join("lost+found").exists());
    assert!(!volume.path().join("tables").exists());
}

#[test]
fn previous_replicas_volume_is_emptied_and_left_in_place() {
    let host = Host::new();
    save(&mut open(&host, 1).0, "old");
    let volume = host.states().join("7-1");
    fs::create_dir(volume.join("lost+found")).unwrap();
    drop(open(&host, 2));
    let left: Vec<_> = fs::read_dir(volume).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["lost+found"]);
}

#[test]
fn file_snapshot_restores_state_and_replaces_metadata() {
    let [from, to] = [(); 2].map(|()| Host::new());
    let (mut sender, _) = open(&from, 1);
    ["one", "two", "three"].into_iter().for_each(|line| save(&mut sender, line));
    let mut state = &sender.snapshot_bytes()[..];
    SnapshotHeader::read(&mut state).unwrap();
    let (mut receiver, _) = open(&to, 2);
    // Skip length 0: an empty snapshot body is valid and stands for the initial state.
    for length in 1..state.len() {
        assert!(restore(&mut receiver, &state[..length]).is_err(), "truncated to {length} bytes");
    }
    restore(&mut receiver, state).unwrap();
    receiver.sync().unwrap();
    drop(receiver);
    let (receiver, applied) = open(&to, 2);
    assert_eq!(lines(&receiver), ["one", "two", "three"]);
    assert_eq!(applied, 9, "the sender's metadata, which ends at index 3, must be replaced");
}

#[test]
fn snapshot_cannot_write_outside_state_directory() {
    let host = Host::new();
    let (mut machine, _) = open(&host, 1);
    let outside = host.states().join("outside");
    for name in ["../outside", outside.to_str().unwrap(), "", ".", "..", "a/", "a/b"] {
        let [one, length] = [1, name.len() as u64].map(u64::to_le_bytes);
        let snapshot = [&[0x46][..], &one, &length, name.as_bytes(), &one, b"x"].concat();
        let error = restore(&mut machine, &snapshot).unwrap_err().to_string();
        assert!(error.contains("is not the name of a file") && !outside.exists(), "{name:?}: {error}");
    }
}

#[test]
fn running_server_retries_opening_a_state_after_descriptor_exhaustion() {
    let directory = tempfile::tempdir().unwrap();
    let failures = AtomicU32::new(2);
    let state = OnDisk::new(move |directory: &Path| {
        match failures.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)) {
            Ok(_) => Err(crate::env::out_of_descriptors_error().into()),
            Err(_) => Lines::open(directory),
        }
    });
    assert!(state.open(directory.path()).is_err(), "startup does not retry");
    THREAD_ROLE.set(ThreadRole::Applier(0));
    assert!(state.open(directory.path()).is_ok());
}

#[test]
fn snapshot_of_an_in_memory_state_machine_leaves_the_database_intact() {
    let host = Host::new();
    let (mut machine, _) = open(&host, 1);
    save(&mut machine, "old");
    let in_memory = crate::state::encode(&vec!["new".to_owned()]).unwrap();
    let error = restore(&mut machine, &in_memory).unwrap_err().to_string();
    drop(machine);
    assert_eq!(lines(&open(&host, 1).0), ["old"]);
    assert!(error.contains("not a snapshot of an on-disk state machine"), "{error}");
}
