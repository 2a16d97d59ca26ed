//! Tests which state is found in the directory after the process was stopped at a certain point.

use std::{fs, io::Cursor, path::PathBuf};

use super::*;
use crate::{consensus::NodeId, group::GroupId, storage::LocalFileSystem, typed::States};

/// A state that consists of the lines of a file. Restored lines are durable at once, and all others with the next
/// commit.
struct Lines {
    directory: PathBuf,
    open: Vec<String>,
}

impl Lines {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        Ok(Self { directory: directory.to_owned(), open: Vec::new() })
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

    fn apply(&mut self, line: String) -> Result<usize, DatabaseError> {
        self.open.push(line);
        Ok(self.all().len())
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<(), DatabaseError> {
        self.write(&self.all())?;
        self.open.clear();
        Ok(fs::write(self.directory.join("note"), metadata)?)
    }

    fn applied_metadata(&self) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(fs::read(self.directory.join("note")).ok())
    }

    fn snapshot(&self) -> Result<SnapshotWriter, DatabaseError> {
        let lines = self.all();
        Ok(Box::new(move |output| output.write_all(lines.join("\n").as_bytes())))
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

/// Opens the state machine as a node does. Also returns the metadata that it finds.
fn open(states: &Path, node: u64) -> (DurableMachine<Lines>, Option<Vec<u8>>) {
    let place = States::new(Arc::new(LocalFileSystem), states.to_owned()).place(GroupId(7), NodeId(node));
    let mut machine = DurableMachine::begin(OnDisk::new(Lines::open), place).unwrap();
    let metadata = machine.recover().unwrap();
    (machine, metadata)
}

fn apply(machine: &mut DurableMachine<Lines>, line: &str) {
    machine.try_apply(LogIndex(1), &crate::typed::encode(&line.to_owned()).unwrap()).unwrap();
}

#[test]
fn a_state_comes_back_as_it_was_at_its_last_commit() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, metadata) = open(directory.path(), 1);
    assert_eq!(metadata, None);
    apply(&mut machine, "committed");
    machine.commit(b"one").unwrap();
    apply(&mut machine, "not committed");
    assert_eq!(machine.view().all(), ["committed", "not committed"]);
    drop(machine);
    let (machine, metadata) = open(directory.path(), 1);
    assert_eq!(
        (machine.view().all(), metadata.as_deref()),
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
    machine.commit(b"old").unwrap();
    machine.restore(&mut Cursor::new("\u{1}new")).unwrap();
    assert_eq!(machine.view().all(), ["new"]);
    // The process ends before the next commit.
    drop(machine);
    let (mut machine, metadata) = open(directory.path(), 1);
    assert_eq!((machine.view().all(), metadata), (vec![], None));
    machine.restore(&mut Cursor::new("\u{1}new")).unwrap();
    machine.commit(b"new").unwrap();
    drop(machine);
    let (machine, metadata) = open(directory.path(), 1);
    assert_eq!((machine.view().all(), metadata.as_deref()), (vec!["new".to_owned()], Some(&b"new"[..])));
}

#[test]
fn a_replica_that_comes_back_to_a_server_finds_nothing_of_the_one_before() {
    let directory = tempfile::tempdir().unwrap();
    let (mut machine, _) = open(directory.path(), 1);
    apply(&mut machine, "old");
    machine.commit(b"old").unwrap();
    drop(machine);
    let (machine, metadata) = open(directory.path(), 2);
    assert_eq!((machine.view().all(), metadata), (vec![], None));
    let left: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name.to_string_lossy().starts_with("7-2")), "{left:?}");
}
