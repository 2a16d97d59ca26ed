//! Groups of standalone nodes, connected by an in-memory network or by TCP between simulated machines.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_consensus::{
    Config, Entries, EntryId, LogIndex, MemStorage, Membership, NodeId, RaftState, Ready, Snapshot,
    SnapshotSaver, StateRole, Storage, StorageError, StorageWriter, Term, WriteSnapshotFn,
};
use quorate_env::{
    sync::{Condvar, Mutex},
    thread,
};
use quorate_node::{
    BoxError, GroupId, Handle, Host, Node, NodeStatus, Options, Outcome, StateMachine,
    internals::HostExt as _, transport::MemNetwork,
};
use quorate_simulated_os::os::{Machine, Process};
use quorate_tcp::{TcpOptions, TcpTransport};

use super::{MILLISECOND, ON_MACHINES, SECOND, endpoints, eventually, outcome, sleep, try_os, wait_until};

pub const N1: NodeId = NodeId(1);
pub const N2: NodeId = NodeId(2);
pub const N3: NodeId = NodeId(3);

/// The default tick, and the shortest election timeout that follows from it.
pub const TICK: Duration = Duration::from_millis(50);
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the address of the machine that has the number of this node.
pub fn host(id: NodeId) -> IpAddr {
    [10, 0, 0, id.0.try_into().unwrap()].into()
}

/// Blocks the threads that want to pass while it is closed.
#[derive(Clone, Default)]
pub struct Gate(Arc<Mutex<GateState>>, Arc<Condvar>);

#[derive(Default)]
struct GateState {
    is_closed: bool,
    waiting: u32,
    threads: BTreeSet<String>,
}

impl Gate {
    pub fn close(&self) {
        self.0.lock().is_closed = true;
    }

    pub fn open(&self) {
        self.0.lock().is_closed = false;
        self.1.notify_all();
    }

    pub fn pass(&self) {
        let mut state = self.0.lock();
        state.threads.insert(match try_os() {
            Some(_) => format!("{:?}", thread::current().id()),
            None => std::thread::current().name().unwrap_or_default().to_owned(),
        });
        state.waiting += 1;
        while state.is_closed {
            self.1.wait(&mut state);
        }
        state.waiting -= 1;
    }

    pub fn wait_until_it_blocks(&self) {
        wait_until("a thread waits at the gate", || self.0.lock().waiting > 0);
    }

    /// Returns the names of the threads that have come to the gate. Simulated threads have only numbers.
    pub fn threads(&self) -> Vec<String> {
        self.0.lock().threads.iter().cloned().collect()
    }
}

/// Records all commands, and responds with their number. The commands `panic`, `panic when dropped`, `slow` and `endless
/// snapshots` make it misbehave.
#[derive(Clone, Default)]
pub struct Journal {
    pub gate: Gate,
    pub snapshot_gate: Gate,
    /// How long each command takes.
    pub apply_time: Arc<Mutex<Duration>>,
    lines: Arc<Mutex<Vec<String>>>,
    panics_when_dropped: bool,
    has_endless_snapshots: bool,
}

impl Journal {
    pub fn lines(&self) -> Vec<String> {
        self.lines.lock().clone()
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        assert!(!self.panics_when_dropped, "it was told to");
    }
}

impl StateMachine for Journal {
    type Reply = usize;
    type Query = ();
    type Answer = Vec<String>;

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<usize, BoxError> {
        self.gate.pass();
        let time = *self.apply_time.lock();
        if !time.is_zero() {
            sleep(time);
        }
        match &**command {
            b"panic" => panic!("it was told to"),
            b"panic when dropped" => self.panics_when_dropped = true,
            b"slow" => sleep(2 * SECOND),
            b"endless snapshots" => self.has_endless_snapshots = true,
            _ => {}
        }
        let mut lines = self.lines.lock();
        lines.push(String::from_utf8(command.to_vec()).unwrap());
        Ok(lines.len())
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.lines()
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let (lines, gate, is_endless) =
            (self.lines(), self.snapshot_gate.clone(), self.has_endless_snapshots);
        Box::new(move |output| {
            gate.pass();
            lines.iter().try_for_each(|line| writeln!(output, "{line}"))?;
            (0..if is_endless { usize::MAX } else { 0 }).try_for_each(|_| {
                sleep(MILLISECOND);
                writeln!(output, "more")
            })
        })
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        *self.lines.lock() = io::read_to_string(snapshot)?.lines().map(str::to_owned).collect();
        Ok(())
    }
}

/// A storage whose syncs pass a gate, and whose writes can be made to fail.
#[derive(Clone)]
pub struct Disk<W = MemStorage> {
    pub gate: Gate,
    inner: W,
    may_block: bool,
    faults: Faults,
}

/// The methods of a storage that can be made to fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    Stage,
    Sync,
    Save,
    Compact,
    LastIndex,
    Entries,
}

#[derive(Clone, Default)]
struct Faults {
    failing: Arc<Mutex<Option<(Method, Fault)>>>,
    /// How long each read of entries takes.
    read_time: Arc<Mutex<Duration>>,
    /// How long each sync takes.
    sync_time: Arc<Mutex<Duration>>,
}

impl Faults {
    fn check(&self, method: Method) -> Result<(), StorageError> {
        let fault = *self.failing.lock();
        match fault {
            Some((failing, fault)) if failing == method => Err(fault()),
            _ => Ok(()),
        }
    }
}

pub struct Reader<S>(S, Faults);

impl<S: Storage> Storage for Reader<S> {
    fn initial_state(&self) -> Result<RaftState, StorageError> {
        self.0.initial_state()
    }

    fn entries(&self, first: LogIndex, last: LogIndex, max_bytes: usize) -> Result<Entries, StorageError> {
        self.1.check(Method::Entries)?;
        let entries = self.0.entries(first, last, max_bytes);
        let time = *self.1.read_time.lock();
        if !time.is_zero() {
            sleep(time);
        }
        entries
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.0.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.0.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.1.check(Method::LastIndex)?;
        self.0.last_index()
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        self.0.snapshot()
    }
}

struct Saver(Box<dyn SnapshotSaver>, Faults);

impl SnapshotSaver for Saver {
    fn save(
        &self,
        last: EntryId,
        members: Membership,
        write: WriteSnapshotFn,
    ) -> Result<Snapshot, StorageError> {
        let snapshot = self.0.save(last, members, write)?;
        self.1.check(Method::Save).map(|()| snapshot)
    }
}

type Fault = fn() -> StorageError;

impl<W: StorageWriter> Disk<W> {
    pub fn new(inner: W) -> Self {
        Self { gate: Gate::default(), may_block: inner.may_block(), inner, faults: Faults::default() }
    }

    pub fn fail_with(&self, fault: Fault) {
        self.fail_in(Method::Stage, fault);
    }

    pub fn fail_in(&self, method: Method, fault: Fault) {
        *self.faults.failing.lock() = Some((method, fault));
    }

    pub fn set_read_time(&self, time: Duration) {
        *self.faults.read_time.lock() = time;
    }

    pub fn set_sync_time(&self, time: Duration) {
        *self.faults.sync_time.lock() = time;
    }

    pub fn stop_failing(&self) {
        *self.faults.failing.lock() = None;
    }
}

impl<W: StorageWriter> StorageWriter for Disk<W> {
    type Reader = Reader<W::Reader>;

    fn reader(&self) -> Self::Reader {
        Reader(self.inner.reader(), self.faults.clone())
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        self.faults.check(Method::Stage)?;
        self.inner.stage(ready)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.gate.pass();
        let time = *self.faults.sync_time.lock();
        if !time.is_zero() {
            sleep(time);
        }
        self.faults.check(Method::Sync)?;
        self.inner.sync()
    }

    fn may_block(&self) -> bool {
        self.may_block
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        Box::new(Saver(self.inner.snapshot_saver(), self.faults.clone()))
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.faults.check(Method::Compact)?;
        self.inner.compact(snapshot, keep)
    }
}

/// A process with a TCP transport and a host. The nodes of several groups can share it.
#[derive(Clone)]
pub struct Site {
    pub process: Process,
    pub transport: TcpTransport,
    pub host: Host,
}

impl Site {
    /// Starts the site `number` of those at [`ON_MACHINES`]. With `dead_after`, its groups quiesce, and it considers a site
    /// dead that is silent for so long.
    pub fn start(machine: &Machine, number: u64, tcp: &TcpOptions, dead_after: Option<Duration>) -> Self {
        let tcp = tcp.clone();
        let start = move || {
            let transport = endpoints::bind_on_machine(number, tcp);
            (1..).zip(ON_MACHINES).for_each(|(peer, address)| transport.set_peer(NodeId(peer), address));
            let mut host = Host::new(2).unwrap();
            if let Some(timeout) = dead_after {
                host = host.with_quiescence(Some(&transport), TICK, timeout).unwrap();
            }
            Self { process: Process::current(), transport, host }
        };
        machine.start_process("site").spawn("start", start).join().unwrap()
    }

    /// Runs `action` in the process. That is necessary for calls that start threads or open sockets or files.
    pub fn run<T: Send + 'static>(&self, action: impl FnOnce(Self) -> T + Send + 'static) -> T {
        let site = self.clone();
        self.process.spawn("test", move || action(site)).join().unwrap()
    }
}

/// The nodes of one group. The public fields decide how nodes are started.
pub struct Nodes {
    // The nodes come first, so that they stop before their transports.
    running: BTreeMap<NodeId, (Node<Journal>, Journal)>,
    disks: BTreeMap<NodeId, Disk>,
    /// Each node gets its own id and seed, and the same ones after a restart.
    pub config: Config,
    pub options: Options,
    /// Whether a writer thread writes the log, and not the main loop.
    pub has_writer: bool,
    /// A node with a site runs there, as a replica of `group`.
    pub sites: BTreeMap<NodeId, Site>,
    pub group: GroupId,
    /// Nodes without a site use this network. They run on `host` if it is set, and on their own threads
    /// otherwise.
    pub network: MemNetwork,
    pub host: Option<Host>,
}

impl Nodes {
    /// Creates the storages of the voters 1 to `size`, and starts nothing.
    pub fn new(size: u64) -> Self {
        let voters = (1..=size).map(NodeId);
        Self {
            running: BTreeMap::new(),
            disks: voters
                .clone()
                .map(|id| (id, Disk::new(MemStorage::with_voters(voters.clone()))))
                .collect(),
            // A follower that lags behind must get its entries from storage.
            config: Config { max_log_bytes_in_memory: 0, ..Config::new(N1) },
            options: Options::default(),
            has_writer: false,
            sites: BTreeMap::new(),
            group: GroupId::DEFAULT,
            network: MemNetwork::new(),
            host: None,
        }
    }

    /// Starts the voters 1 to `size`, and has node 1 elected.
    pub fn start(size: u64) -> Self {
        Self::start_with(size, |_| {})
    }

    pub fn start_with(size: u64, configure: impl FnOnce(&mut Self)) -> Self {
        let mut nodes = Self::new(size);
        configure(&mut nodes);
        nodes.start_all();
        nodes.handle(N1).campaign();
        nodes.leader();
        nodes
    }

    pub fn start_all(&mut self) {
        self.disks.clone().into_keys().for_each(|id| self.start_node(id));
    }

    /// Starts a node with an empty journal. The storage of a new node is empty too.
    pub fn start_node(&mut self, id: NodeId) {
        self.disks.entry(id).or_insert_with(|| Disk::new(MemStorage::new()));
        let journal = Journal::default();
        self.running.insert(id, (self.launch(id, journal.clone()), journal));
    }

    /// Starts a node with any state machine, and leaves it to the caller.
    pub fn launch<S: StateMachine>(&self, id: NodeId, state: S) -> Node<S> {
        let disk = Disk { may_block: self.has_writer, ..self.disks[&id].clone() };
        let group = self.group;
        let mut builder = Node::builder(id).logger(endpoints::quiet_logger()).configure(|config| {
            config.raft = self.config.clone();
            config.node = self.options.clone();
        });
        if let Some(site) = self.sites.get(&id) {
            return site.run(move |Site { host, transport, .. }| {
                let node = builder.host(&host).start(state, disk, transport.sender_of(group)).unwrap();
                transport.attach_group(group, id, node.handle()).unwrap();
                node
            });
        }
        if let Some(host) = &self.host {
            builder = builder.host(host);
        }
        let node = builder.start(state, disk, self.network.transport(id));
        node.inspect(|node| self.network.attach(id, node.handle())).unwrap()
    }

    /// Gives a new node its storage.
    pub fn add_storage(&mut self, id: NodeId, storage: MemStorage) {
        self.disks.insert(id, Disk::new(storage));
    }

    /// Removes a running node from the group, and returns it.
    pub fn take(&mut self, id: NodeId) -> Node<Journal> {
        self.running.remove(&id).unwrap().0
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.running.keys().copied()
    }

    pub fn handle(&self, id: NodeId) -> Handle<Journal> {
        self.running[&id].0.handle()
    }

    pub fn status(&self, id: NodeId) -> NodeStatus {
        self.handle(id).status()
    }

    pub fn journal(&self, id: NodeId) -> Journal {
        self.running[&id].1.clone()
    }

    pub fn disk(&self, id: NodeId) -> Disk {
        self.disks[&id].clone()
    }

    /// Waits until a node leads and has applied its log, and all others know it.
    pub fn leader(&self) -> NodeId {
        self.leader_without(NodeId(0))
    }

    /// Like [`leader`](Self::leader), but ignores a node that is cut off.
    pub fn leader_without(&self, ignored: NodeId) -> NodeId {
        eventually("a node leads, and the others know it", || {
            let cores: Vec<_> =
                self.ids().filter(|id| *id != ignored).map(|id| self.status(id).core).collect();
            let leader = cores
                .iter()
                .find(|core| core.role == StateRole::Leader && core.applied == core.last_index)?;
            cores.iter().all(|core| core.leader == Some(leader.id)).then_some(leader.id)
        })
    }

    /// Proposes a command once, and returns the response.
    #[track_caller]
    pub fn apply(&self, id: NodeId, command: &str) -> usize {
        match outcome(self.handle(id).propose(command.to_owned())) {
            Outcome::Applied(response) => response,
            other @ (Outcome::Rejected(_) | Outcome::Unknown(_)) => panic!("{other:?}"),
        }
    }

    /// Proposes a command until it is applied, perhaps more than once. Then waits until all nodes [agree](Self::agree).
    pub fn apply_everywhere(&self, command: &str) {
        let handle = self.handle(self.ids().next().unwrap());
        eventually("the command is applied", || {
            // A command that is waiting for a leader would be applied in addition to its retry.
            let timeout =
                if handle.status().core.leader.is_some() { ELECTION_TIMEOUT } else { super::TIMEOUT };
            handle.propose(command.to_owned()).wait(timeout).ok()?.applied()
        });
        self.agree();
    }

    /// Waits until all running nodes have the same journal, and returns it.
    pub fn agree(&self) -> Vec<String> {
        eventually("all journals are equal", || {
            let mut journals = self.running.values().map(|(_, journal)| journal.lines());
            journals.next().filter(|first| journals.all(|other| other == *first))
        })
    }
}
