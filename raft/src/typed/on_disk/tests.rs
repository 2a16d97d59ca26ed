//! Tests which state is found in the directory after the process was stopped at a certain point.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Cursor},
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering},
};

use super::*;
use crate::{
    consensus::{LogIndex, NodeId},
    group::GroupId,
    runtime::thread_role::{THREAD_ROLE, ThreadRole},
    state_machine::StateMachine as _,
    storage::LocalFileSystem,
    typed::{MachineOf as _, States},
};

/// A state that consists of the lines of a file. Restored lines are durable at once, and all others with the next
/// sync.
struct Lines {
    directory: PathBuf,
    open: Vec<String>,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Lines {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let stored = fs::read(directory.join("metadata")).ok();
        let metadata = stored.map(|bytes| crate::typed::decode(&bytes)).transpose()?.unwrap_or_default();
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
        Ok(fs::write(self.directory.join("metadata"), crate::typed::encode(&self.metadata)?)?)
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
}

/// Opens the state machine as a node does. Also returns the last metadata that it finds.
fn open(states: &Path, node: u64) -> (DurableMachine<Lines>, Option<Vec<u8>>) {
    let place = States::new(Arc::new(LocalFileSystem), states.to_owned()).place(GroupId(7), NodeId(node));
    let mut machine = DurableMachine::begin(OnDisk::new(Lines::open), place).unwrap();
    let metadata = machine.recover().unwrap().pop();
    (machine, metadata)
}

fn apply(machine: &mut DurableMachine<Lines>, line: &str) {
    machine.try_apply(LogIndex(1), &crate::typed::encode(&line.to_owned()).unwrap()).unwrap();
}

fn save(machine: &mut DurableMachine<Lines>, metadata: &[u8]) {
    assert_eq!(machine.commit(metadata).unwrap(), Commit::Done);
    machine.sync().unwrap();
}

#[test]
fn a_state_comes_back_as_it_was_at_its_last_commit() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, metadata) = open(directory.path(), 1);
    assert_eq!(metadata, None);
    apply(&mut machine, "committed");
    save(&mut machine, b"one");
    apply(&mut machine, "not committed");
    assert_eq!(machine.view().unwrap(), ["committed", "not committed"]);
    drop(machine);
    let (machine, metadata) = open(directory.path(), 1);
    assert_eq!(
        (machine.view().unwrap(), metadata.as_deref()),
        (vec!["committed".to_owned()], Some(&b"one"[..]))
    );
}

/// A process may end while it restores a snapshot. Then the old state is deleted, and the new one is incomplete. The
/// node still has the snapshot in its log, and restores it again.
#[test]
fn a_state_that_was_restored_in_part_is_begun_anew() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, _) = open(directory.path(), 1);
    apply(&mut machine, "old");
    save(&mut machine, b"old");
    machine.restore(&mut Cursor::new("\u{1}new")).unwrap();
    assert_eq!(machine.view().unwrap(), ["new"]);
    // The process ends before the next commit.
    drop(machine);
    let (mut machine, metadata) = open(directory.path(), 1);
    assert_eq!((machine.view().unwrap(), metadata), (vec![], None));
    machine.restore(&mut Cursor::new("\u{1}new")).unwrap();
    save(&mut machine, b"new");
    drop(machine);
    let (machine, metadata) = open(directory.path(), 1);
    assert_eq!((machine.view().unwrap(), metadata.as_deref()), (vec!["new".to_owned()], Some(&b"new"[..])));
}

#[test]
fn a_replica_that_comes_back_to_a_server_finds_nothing_of_the_one_before() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, _) = open(directory.path(), 1);
    apply(&mut machine, "old");
    save(&mut machine, b"old");
    drop(machine);
    let (machine, metadata) = open(directory.path(), 2);
    assert_eq!((machine.view().unwrap(), metadata), (vec![], None));
    let left: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name.to_string_lossy().starts_with("7-2")), "{left:?}");
}

#[test]
fn the_files_of_a_snapshot_become_the_state_and_their_metadata_are_replaced() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (mut sender, _) = open(from.path(), 1);
    for line in ["one", "two", "three"] {
        apply(&mut sender, line);
        save(&mut sender, b"of the sender");
    }
    let mut snapshot = Vec::new();
    sender.snapshot()(&mut snapshot).unwrap();
    let (mut receiver, _) = open(to.path(), 2);
    for length in 0..snapshot.len() {
        assert!(receiver.restore(&mut &snapshot[..length]).is_err(), "cut after {length} bytes");
    }
    receiver.restore(&mut &snapshot[..]).unwrap();
    assert!(receiver.replaces_metadata());
    save(&mut receiver, b"of the receiver");
    drop(receiver);
    let (mut receiver, _) = open(to.path(), 2);
    assert_eq!(receiver.view().unwrap(), ["one", "two", "three"]);
    assert_eq!(receiver.recover().unwrap(), [b"of the receiver"]);
}

#[test]
fn a_snapshot_cannot_write_outside_the_directory_of_the_state() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, _) = open(directory.path(), 1);
    let outside = directory.path().join("outside");
    for name in ["../outside", outside.to_str().unwrap(), "", ".", "..", "a/", "a/b"] {
        let [one, length] = [1, name.len() as u64].map(u64::to_le_bytes);
        let snapshot = [&[2][..], &one, &length, name.as_bytes(), &one, b"x"].concat();
        let error = machine.restore(&mut &snapshot[..]).unwrap_err().to_string();
        assert!(error.contains("is not the name of a file") && !outside.exists(), "{name:?}: {error}");
    }
}

#[test]
#[cfg(unix)]
fn a_running_server_opens_a_state_again_that_has_found_no_descriptor() {
    const TOO_MANY_OPEN_FILES: i32 = 24;
    let directory = tempfile::tempdir().unwrap();
    let failures = AtomicU32::new(2);
    let state = OnDisk::new(move |directory: &Path| {
        match failures.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)) {
            Ok(_) => Err(io::Error::from_raw_os_error(TOO_MANY_OPEN_FILES).into()),
            Err(_) => Lines::open(directory),
        }
    });
    assert!(state.open(directory.path()).is_err(), "a start does not wait");
    THREAD_ROLE.set(ThreadRole::Applier(0));
    assert!(state.open(directory.path()).is_ok());
}
