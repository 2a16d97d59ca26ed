//! Writes whole data directories and a backup, as an application does. Each group in them holds [`keys`].
//!
//! A sample of a cluster has the directories `1`, `2` and so on of its servers, and its ID in the file `cluster-id`.

use std::{
    collections::BTreeMap,
    fs,
    io::Read,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use quorate::{
    Consistency, GroupId, NodeId, Replicated, Server, ServerBuilder,
    consensus::Membership,
    log::{DiskLog, DiskOptions, DiskStorage},
    logging,
    node::{Node, Options, transport::MemNetwork},
    recovery::Backup,
    state::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine, State, Typed},
};
use serde::{Deserialize, Serialize};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The named groups in `named-groups` and `whole-backup`.
pub(crate) const GROUPS: [&str; 2] = ["orders", "payments"];

pub(crate) type Keys = BTreeMap<String, u64>;

/// The samples of e6ab8bdb use the alias and an explicit `[]`, which that release admitted.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Command {
    /// Adds `amount` and all of `more` to a key, so a command that is applied twice changes the result.
    Add {
        #[serde(alias = "name")]
        key: String,
        amount: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        more: Vec<u64>,
    },
}

pub(crate) fn add(number: u64) -> Command {
    Command::Add { key: format!("key-{number}"), amount: number, more: Vec::new() }
}

/// Returns the state after the commands [`add`] from 1 to `last`. A sample ends with 12.
pub(crate) fn keys(last: u64) -> Keys {
    (1..=last).map(|number| (format!("key-{number}"), number)).collect()
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Store(pub(crate) Keys);

impl Replicated for Store {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = Keys;

    fn apply(&mut self, Command::Add { key, amount, more }: Command) {
        *self.0.entry(key).or_default() += amount + more.iter().sum::<u64>();
    }

    fn query(&self, (): ()) -> Keys {
        self.0.clone()
    }
}

/// A [`Store`] in one file, which each sync replaces.
pub(crate) struct Database {
    file: PathBuf,
    store: Store,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Database {
    pub(crate) fn on_disk() -> OnDisk<Self> {
        OnDisk::new(|directory: &Path| -> Result<Self, DatabaseError> {
            let file = directory.join("database");
            let (store, metadata) =
                if file.exists() { state::decode(&fs::read(&file)?)? } else { Default::default() };
            Ok(Self { file, store, metadata })
        })
    }
}

impl OnDiskStateMachine for Database {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = Keys;
    type View = Keys;

    fn apply(&mut self, command: Command) -> Result<(), DatabaseError> {
        self.store.apply(command);
        Ok(())
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<()>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(fs::write(&self.file, state::encode(&(self.store.clone(), self.metadata.clone()))?)?)
    }

    fn view(&self) -> Result<Keys, DatabaseError> {
        Ok(self.store.0.clone())
    }

    fn query(view: &Keys, (): ()) -> Result<Keys, DatabaseError> {
        Ok(view.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let bytes = state::encode(&self.store)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&bytes))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.store = state::decode(&bytes)?;
        Ok(())
    }
}

pub(crate) fn builder<S: State>(directory: &Path) -> ServerBuilder<S> {
    Server::builder(directory)
        .logger(logging::discard())
        .timeout(TIMEOUT)
        .configure(|config| config.disk.segment_bytes = DiskOptions::SEGMENT_BYTES_MIN)
}

/// Starts a server at each address, with the directories `1`, `2` and so on.
pub(crate) fn start_cluster(directory: &Path, addresses: &[String]) -> Vec<Server<Store>> {
    let start = |number: usize| {
        let builder = builder(&directory.join(number.to_string()));
        let server = builder.listen(&addresses[number - 1]).cluster(addresses).start(Store::default());
        server.unwrap().with_timeout(TIMEOUT)
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            (1..=addresses.len()).map(|number| scope.spawn(move || start(number))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// The node in `imported-node`, and the epoch that was stored with its import.
pub(crate) const IMPORTED: NodeId = NodeId(2);
pub(crate) const IMPORTED_EPOCH: u64 = 300;

fn open_storage(directory: &Path, id: NodeId) -> DiskStorage {
    let options = DiskOptions { segment_bytes: DiskOptions::SEGMENT_BYTES_MIN, ..DiskOptions::default() };
    let log = DiskLog::open(directory, options, logging::discard()).unwrap();
    log.group(GroupId::DEFAULT, id, Membership::of_voters([id])).unwrap()
}

pub(crate) fn start_node(directory: &Path, id: NodeId) -> Node<Typed<Store>> {
    let builder = Node::builder(id).configure(|config| config.node.compact_after_bytes = 1_000);
    builder.start(Typed::default(), open_storage(directory, id), MemNetwork::new().transport(id)).unwrap()
}

pub(crate) fn propose(node: &Node<Typed<Store>>, command: &Command) {
    let ticket = node.handle().propose(state::encode(command).unwrap());
    ticket.wait(TIMEOUT).unwrap().into_result().unwrap();
}

/// Copies a directory, without its lock and its spare files.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let (name, path) = (entry.file_name(), entry.path());
        if path.is_dir() {
            copy(&path, &to.join(name));
        } else if name != "lock" && !name.to_string_lossy().starts_with("spare") {
            fs::copy(path, to.join(name)).unwrap();
        }
    }
}

/// Adds the keys, half of which end up in a snapshot.
fn fill<S: State<Command = Command>>(server: &Server<S>, directory: &Path) {
    for number in 1..=12 {
        server.call(add(number)).unwrap();
        if number == 6 {
            server.admin().compact().unwrap();
        }
    }
    fs::write(directory.join("cluster-id"), format!("{:016x}\n", server.cluster_id())).unwrap();
}

/// Writes a sample in a temporary directory, and copies it to `to`. If `write` returns servers that are still running,
/// the copy is what killing them would leave.
fn write_with<T>(to: &Path, write: impl FnOnce(&Path) -> T) {
    let directory = tempfile::tempdir().unwrap();
    let _running = write(directory.path());
    copy(directory.path(), to);
}

pub(crate) fn write_lone_server(to: &Path) {
    write_with(to, |directory| {
        fill(&builder(&directory.join("1")).start(Store::default()).unwrap(), directory);
    });
}

pub(crate) fn write_three_servers(to: &Path) {
    // A server that opens the sample dials these ports, so they must not be among those that other tests are assigned.
    let addresses = [7391, 7392, 7393].map(|port| format!("127.0.0.1:{port}"));
    write_with(to, |directory| {
        let servers = start_cluster(directory, &addresses);
        fill(&servers[0], directory);
        for server in &servers {
            assert_eq!(server.read(|store| store.0.clone()).unwrap(), keys(12));
        }
        servers
    });
}

pub(crate) fn write_restored_cluster(to: &Path) {
    let old = tempfile::tempdir().unwrap();
    let backup = old.path().join("backup");
    let server = builder(&old.path().join("1")).start(Store::default()).unwrap();
    for number in 1..=6 {
        server.call(add(number)).unwrap();
    }
    server.admin().backup(&backup).wait(TIMEOUT).unwrap();
    write_with(to, |directory| {
        Backup::open(&backup).unwrap().restore(directory.join("1"), |_| {}).unwrap();
        fs::copy(directory.join("1/identity"), directory.join("identity-before-first-start")).unwrap();
        let server = builder(&directory.join("1")).start(Store::default()).unwrap();
        // A restore writes a segment of 16 MiB. Fill it, and then a small one, so that the sample can do without it.
        for length in [250_000; 70].into_iter().chain([1_000; 20]) {
            server.call(Command::Add { key: "key-1".into(), amount: 0, more: vec![0; length] }).unwrap();
        }
        server.admin().compact().unwrap();
        for number in 7..=12 {
            server.call(add(number)).unwrap();
        }
        fs::write(directory.join("cluster-id"), format!("{:016x}\n", server.cluster_id())).unwrap();
    });
}

fn start_with_groups(directory: &Path) -> Server<Store> {
    let server = builder(&directory.join("1")).start(Store::default()).unwrap();
    let groups = GROUPS.map(|name| server.group(name).start(Store::default()).unwrap());
    for number in 1..=12 {
        groups[0].call(add(number)).unwrap();
    }
    // The first group's keys are now only in its snapshot, and the second's only in the log.
    fill(&server, directory);
    for number in 1..=12 {
        groups[1].call(add(number)).unwrap();
    }
    server
}

pub(crate) fn write_named_groups(to: &Path) {
    write_with(to, |directory| start_with_groups(directory).stop().unwrap());
}

pub(crate) fn write_backup(to: &Path) {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let server = start_with_groups(directory.path());
    server.admin().backup(&backup).wait(TIMEOUT).unwrap();
    fs::copy(backup, to).unwrap();
}

pub(crate) fn write_on_disk_state(to: &Path) {
    write_with(to, |directory| {
        fill(&builder(&directory.join("1")).start(Database::on_disk()).unwrap(), directory);
    });
}

pub(crate) fn write_standalone_node(to: &Path) {
    write_with(to, |directory| {
        let node = start_node(directory, NodeId(1));
        for number in 1..=6 {
            propose(&node, &add(number));
        }
        // The first snapshot holds only the initial state.
        while node.handle().status().counters.snapshots_created < 2 {
            propose(&node, &Command::Add { key: "key-1".into(), amount: 0, more: Vec::new() });
        }
        for number in 7..=12 {
            propose(&node, &add(number));
        }
    });
}

pub(crate) fn write_imported_node(to: &Path) {
    let old = tempfile::tempdir().unwrap();
    write_standalone_node(old.path());
    let node = start_node(old.path(), NodeId(1));
    let export =
        node.handle().export(Consistency::Linearizable).wait(TIMEOUT).unwrap().into_result().unwrap();
    let options = Options { epoch: IMPORTED_EPOCH, ..Options::default() };
    write_with(to, |directory| {
        export.import(&mut open_storage(directory, IMPORTED), &[IMPORTED], &options).unwrap();
    });
}
