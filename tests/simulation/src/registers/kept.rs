//! Keeps registers in memory, or on a disk that loses the commits since the last sync.

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use quorate::{
    ApplyError, Commit, LogIndex, RestoreError, SnapshotWriter, StateError, StateMachine,
    storage::{FileSystem, OpenMode},
    typed::{
        self, DatabaseError, DatabaseSnapshot, DurableMachine, MachineOf as _, OnDisk, OnDiskStateMachine,
        Place,
    },
};

use super::machine::{Answer, Registers};

/// The registers of a node.
#[expect(clippy::large_enum_variant, reason = "a simulation has a few of them")]
pub enum Kept {
    /// In memory, with snapshots.
    InMemory(Registers),
    /// On disk, as servers do with durable states.
    OnDisk(DurableMachine<Database>),
}

/// A database in one file, which each sync replaces.
pub struct Database {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    /// The registers, including changes since the last sync.
    registers: Registers,
    /// The registers in the file. These are sent to other nodes.
    synced: Registers,
    metadata: BTreeMap<u32, Bytes>,
}

impl Kept {
    /// Opens the database at this place.
    pub(super) fn on_disk(place: Place) -> Result<Self, StateError> {
        let files = place.files();
        let open = move |directory: &Path| Database::open(Arc::clone(&files), directory.join("registers"));
        DurableMachine::begin(OnDisk::new(open), place).map(Self::OnDisk)
    }

    #[expect(clippy::expect_used, reason = "a node that could not open its state is never read again")]
    pub(super) fn registers(&self) -> &Registers {
        match self {
            Self::InMemory(registers) => registers,
            Self::OnDisk(machine) => {
                &machine.database().expect("a node whose state is not open has stopped").registers
            }
        }
    }
}

impl Default for Kept {
    fn default() -> Self {
        Self::InMemory(Registers::default())
    }
}

impl StateMachine for Kept {
    type Response = bool;
    type Query = u8;
    type Answer = Answer;

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> bool {
        // A node calls `try_apply` directly, and not this method.
        self.try_apply(index, command).unwrap_or_default()
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<bool, ApplyError> {
        match self {
            Self::InMemory(registers) => registers.try_apply(index, command),
            Self::OnDisk(machine) => {
                let command = typed::encode(&(index.0, command.clone())).map_err(StateError::new)?;
                machine.try_apply(index, &command).map(|response| response.0)
            }
        }
    }

    fn query(&self, key: u8) -> Answer {
        self.registers().query(key)
    }

    fn epoch(&self) -> u64 {
        self.registers().epoch()
    }

    fn is_durable(&self) -> bool {
        matches!(self, Self::OnDisk(_))
    }

    fn replaces_metadata(&self) -> bool {
        match self {
            Self::InMemory(registers) => registers.replaces_metadata(),
            Self::OnDisk(machine) => machine.replaces_metadata(),
        }
    }

    fn commit(&mut self, metadata: &[u8]) -> Result<Commit<bool>, StateError> {
        match self {
            Self::InMemory(registers) => registers.commit(metadata),
            Self::OnDisk(machine) => Ok(machine.commit(metadata)?.map(|response| response.0)),
        }
    }

    fn sync(&mut self) -> Result<(), StateError> {
        match self {
            Self::InMemory(registers) => registers.sync(),
            Self::OnDisk(machine) => machine.sync(),
        }
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, StateError> {
        match self {
            Self::InMemory(registers) => registers.recover(),
            Self::OnDisk(machine) => machine.recover(),
        }
    }

    fn snapshot(&self) -> SnapshotWriter {
        match self {
            // Both kinds write the same format, because they are in the same cluster.
            Self::InMemory(registers) => {
                let write = registers.snapshot();
                Box::new(move |output| output.write_all(&[1]).and_then(|()| write(output)))
            }
            Self::OnDisk(machine) => machine.snapshot(),
        }
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        match self {
            Self::InMemory(registers) => {
                snapshot.read_exact(&mut [0])?;
                registers.restore(snapshot)
            }
            Self::OnDisk(machine) => machine.restore(snapshot),
        }
    }
}

impl Database {
    fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, DatabaseError> {
        let mut registers = Registers::default();
        let mut metadata = BTreeMap::new();
        let directory = path.parent().unwrap_or(Path::new("/"));
        if files.list(directory)?.iter().any(|name| path.ends_with(name)) {
            let file = files.open(&path, OpenMode::Read)?;
            let mut contents = vec![0; usize::try_from(file.size()?)?];
            file.read_exact_at(&mut contents, 0)?;
            let mut contents = &contents[..];
            let length = usize::try_from(contents.try_get_u64_le()?)?;
            let (noted, state) = contents.split_at_checked(length).ok_or("the database is cut short")?;
            registers.restore(&mut &*state)?;
            metadata = typed::decode(noted)?;
        }
        Ok(Self { files, path, synced: registers.clone(), registers, metadata })
    }
}

impl OnDiskStateMachine for Database {
    type Command = (u64, Bytes);
    type Reply = bool;
    type View = ();

    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, (index, command): (u64, Bytes)) -> Result<bool, DatabaseError> {
        Ok(self.registers.apply(LogIndex(index), &command))
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<bool>, DatabaseError> {
        self.metadata.insert(key, Bytes::copy_from_slice(metadata));
        Ok(Commit::Done)
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        let metadata = typed::encode(&self.metadata)?;
        let mut contents = (metadata.len() as u64).to_le_bytes().to_vec();
        contents.extend_from_slice(&metadata);
        self.registers.snapshot()(&mut contents)?;
        let new = self.path.with_extension("new");
        if self
            .files
            .list(self.path.parent().unwrap_or(Path::new("/")))?
            .iter()
            .any(|name| new.ends_with(name))
        {
            self.files.remove(&new)?;
        }
        let file = self.files.open(&new, OpenMode::CreateNew)?;
        file.write_all_at(&contents, 0)?;
        file.sync_all()?;
        drop(file);
        // The library makes the new name durable.
        self.files.rename(&new, &self.path)?;
        self.synced = self.registers.clone();
        Ok(())
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).map(|metadata| metadata.to_vec()))
    }

    fn view(&self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        Ok(DatabaseSnapshot::Stream(self.synced.snapshot()))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        Ok(self.registers.restore(snapshot)?)
    }
}
