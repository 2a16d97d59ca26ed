//! Where a server keeps its ledger: in memory, or in a file, like a state that is durable by itself.

use std::{
    fmt,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use quorate::{
    ApplyError, LogIndex, Replicated, RestoreError, SnapshotWriter, StateError, StateMachine, UnknownCommand,
    storage::{FileSystem, OpenMode},
    typed::{
        self, DatabaseError, Durable, DurableMachine, EncodingError, MachineOf, OnDisk, Place, Query, State,
        Stored, Typed,
    },
};

use super::ledger::{Command, Ledger};

/// The state of all servers of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Books {
    /// Whether each server keeps its ledger in a file. Otherwise, it is in memory and in the snapshots of the log.
    pub(crate) are_on_disk: bool,
}

/// The state machine with the ledger of one server.
pub(crate) enum Kept {
    InMemory(Typed<Ledger>),
    OnDisk(DurableMachine<Ledger>),
}

/// The file of a ledger, if it has one. Ledgers with the same contents are equal, wherever they are.
#[derive(Clone, Default)]
pub(super) struct Home(Option<(Arc<dyn FileSystem>, PathBuf)>);

impl PartialEq for Home {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl fmt::Debug for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Home")
    }
}

/// Does the same with both kinds of state machines.
macro_rules! with {
    ($kept:expr, $machine:ident => $result:expr) => {
        match $kept {
            Kept::InMemory($machine) => $result,
            Kept::OnDisk($machine) => $result,
        }
    };
}

impl State for Books {
    type Command = Command;
    type Reply = u64;
    type View = Ledger;
    type Machine = Kept;
    const VERSION: u32 = <Ledger as Replicated>::VERSION;

    fn introduced_in(command: &Command) -> u32 {
        <Ledger as Replicated>::introduced_in(command)
    }

    fn look(view: &Ledger, command: &Command) -> Option<u64> {
        Replicated::look(view, command)
    }
}

impl MachineOf<Books> for Kept {
    fn begin(books: Books, place: Place) -> Result<Self, StateError> {
        if !books.are_on_disk {
            return Ok(Self::InMemory(Typed::new(Ledger::default())));
        }
        let files = place.files();
        let open = move |directory: &Path| Ledger::open(Arc::clone(&files), directory.join("ledger"));
        DurableMachine::begin(OnDisk::new(open), place).map(Self::OnDisk)
    }

    fn view(&self) -> &Ledger {
        with!(self, machine => MachineOf::view(machine))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), StateError> {
        with!(self, machine => MachineOf::begin_version(machine, version))
    }

    fn apply_or_skip(&mut self, command: &Bytes) -> Result<Option<Stored<u64>>, ApplyError> {
        with!(self, machine => machine.apply_or_skip(command))
    }

    fn encode_view(view: &Ledger) -> Result<Bytes, EncodingError> {
        typed::encode(view)
    }

    fn decode_view(bytes: &[u8]) -> Result<Ledger, EncodingError> {
        typed::decode(bytes)
    }
}

impl StateMachine for Kept {
    type Response = Stored<u64>;
    type Query = Query<Ledger>;
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Stored<u64> {
        with!(self, machine => machine.apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        Typed::<Ledger>::check(command)
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Stored<u64>, ApplyError> {
        with!(self, machine => machine.try_apply(index, command))
    }

    fn query(&self, query: Query<Ledger>) {
        with!(self, machine => machine.query(query));
    }

    fn is_durable(&self) -> bool {
        with!(self, machine => machine.is_durable())
    }

    fn commit(&mut self, note: &[u8]) -> Result<(), StateError> {
        with!(self, machine => machine.commit(note))
    }

    fn recover(&mut self) -> Result<Option<Vec<u8>>, StateError> {
        with!(self, machine => machine.recover())
    }

    fn snapshot(&self) -> SnapshotWriter {
        with!(self, machine => machine.snapshot())
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        with!(self, machine => machine.restore(snapshot))
    }
}

/// Reads the note and the ledger in a file, or returns `None` if there is no file yet.
fn read(files: &dyn FileSystem, path: &Path) -> Result<Option<(Vec<u8>, Ledger)>, DatabaseError> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    if !files.list(directory)?.iter().any(|name| path.ends_with(name)) {
        return Ok(None);
    }
    let file = files.open(path, OpenMode::Read)?;
    let mut contents = vec![0; usize::try_from(file.size()?)?];
    file.read_exact_at(&mut contents, 0)?;
    Ok(Some(typed::decode(&contents)?))
}

impl Ledger {
    fn open(files: Arc<dyn FileSystem>, path: PathBuf) -> Result<Self, DatabaseError> {
        let mut ledger = read(&*files, &path)?.map(|(_note, ledger)| ledger).unwrap_or_default();
        ledger.home = Home(Some((files, path)));
        Ok(ledger)
    }

    fn home(&self) -> Result<(&dyn FileSystem, &Path), DatabaseError> {
        let (files, path) = self.home.0.as_ref().ok_or("this ledger has no file")?;
        Ok((&**files, path))
    }
}

/// Each commit replaces the whole file.
impl Durable for Ledger {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command) -> Result<u64, DatabaseError> {
        Ok(Replicated::apply(self, command))
    }

    fn begin_version(&mut self, version: u32) -> Result<(), DatabaseError> {
        Replicated::begin_version(self, version);
        Ok(())
    }

    fn commit(&mut self, note: &[u8]) -> Result<(), DatabaseError> {
        let (files, path) = self.home()?;
        let new = path.with_extension("new");
        // A crash may have left it behind.
        let _unused = files.remove(&new);
        let file = files.open(&new, OpenMode::CreateNew)?;
        file.write_all_at(&typed::encode(&(note.to_vec(), self.clone()))?, 0)?;
        file.sync_all()?;
        Ok(files.rename(&new, path)?)
    }

    fn note(&self) -> Result<Option<Vec<u8>>, DatabaseError> {
        let (files, path) = self.home()?;
        Ok(read(files, path)?.map(|(note, _ledger)| note))
    }

    fn snapshot(&self) -> Result<SnapshotWriter, DatabaseError> {
        let contents = typed::encode(self)?;
        Ok(Box::new(move |output| output.write_all(&contents)))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut contents = Vec::new();
        snapshot.read_to_end(&mut contents)?;
        let home = std::mem::take(&mut self.home);
        *self = typed::decode(&contents)?;
        self.home = home;
        Ok(())
    }
}
