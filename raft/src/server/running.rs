//! Starts and stops the parts of a server that belongs to a cluster.

use std::{collections::BTreeMap, convert::Infallible, io, sync::Arc, time::Duration};

use slog::{Logger, o, warn};

use super::{
    Server,
    address_book::AddressBook,
    builder::{Tuning, bind},
    cluster_pin::ClusterPin,
    data_directory::{DataDirectory, Stage},
    directory::Directory,
    error::ServerError,
    founding::Founders,
    groups::{Engine, Ground, GroupKeeper, GroupMetrics, GroupTuning, Groups, Part},
    instructions::Instructions,
    keeper::Keeper,
    line::Lines,
    machine::{Machine, Replica},
    names::Names,
    operator::Operator,
    protocol::Admission,
    recent_events::RecentEvents,
    reception::Reception,
    replica_handle::ReplicaHandle,
    service::Member,
    skipping::Skipped,
    surroundings::{World, block_on},
};
use crate::{
    env::{
        channel::{RecvTimeoutError, Sender, bounded},
        file_system,
        sync::{Mutex, RwLock},
        thread,
    },
    group::GroupId,
    runtime::{Host, Node, StopReason, SystemClock, Workers, free_descriptors},
    storage::{DiskLog, FileSystem},
    transport::{
        TcpTransport,
        tcp::{Identity, TcpError},
    },
    typed::State,
};

/// The interval at which the keeper checks whether there is work to do.
pub(super) const ROUND: Duration = Duration::from_millis(100);

/// The default for the maximum number of clients, if the process may open enough files.
const CLIENTS_MAX: usize = 16_384;

/// The parts from which a server is built.
pub(super) struct Parts {
    pub(super) directory: DataDirectory,
    pub(super) admission: Admission,
    /// The address of the server.
    pub(super) address: String,
    pub(super) listen: Option<String>,
    pub(super) tuning: Tuning,
    /// The file system for the log.
    pub(super) file_system: Arc<dyn FileSystem>,
    pub(super) seed: u64,
    pub(super) skipped: Skipped,
    pub(super) logger: Logger,
    /// The events that `logger` keeps.
    pub(super) events: RecentEvents,
    /// The latest version of the state that the program supports.
    pub(super) known_version: u32,
}

/// Stops the node of the main group, and waits until it has ended.
type StopNode = Box<dyn FnOnce() -> Result<(), StopReason> + Send>;

/// The parts that must be stopped with the server.
pub(super) struct Running {
    #[cfg(feature = "dashboard")]
    pub(super) dashboard: Option<crate::dashboard::Dashboard>,
    pub(super) groups: Arc<Groups>,
    /// The keeper's thread. It ends when the sender is dropped.
    keeper: Option<(Sender<Infallible>, thread::JoinHandle<()>)>,
    stop_node: Option<StopNode>,
    transport: Option<TcpTransport>,
}

impl Running {
    /// Stops all parts in the right order.
    pub(super) fn stop(&mut self) -> Result<(), StopReason> {
        #[cfg(feature = "dashboard")]
        drop(self.dashboard.take());
        let keeper = self.keeper.take().map(|(_stop, keeper)| keeper);
        self.groups.stop();
        let stopped = self.stop_node.take().map_or(Ok(()), |stop| stop());
        // Join the keeper only now, because it may have been waiting for the node. Stop the rest even if it has
        // panicked.
        let _ended = keeper.map(thread::JoinHandle::join);
        // The transport and the reception refer to each other, so dropping them is not enough.
        self.transport.take().iter().for_each(TcpTransport::stop);
        stopped
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A caller that needs the reason calls `stop`.
        let _stopped = self.stop();
    }
}

/// A server that belongs to a cluster, but whose main group is not running yet.
pub(super) struct Prepared {
    ground: Arc<Ground>,
    engine: Engine,
    directory: DataDirectory,
    founders: Founders,
    /// The address of the server.
    address: String,
    skipped: Skipped,
    max_clients: Option<usize>,
}

impl Parts {
    /// Starts everything that the main group needs.
    pub(super) fn prepare(mut self) -> Result<Prepared, ServerError> {
        let names = Names::default();
        let logger = names.logger(self.logger);
        let founders = self.admission.founders.clone();
        let states = self.directory.states();
        let log = open_log(&mut self.directory, self.file_system, &self.tuning, &logger)?;
        let (node, store) = (self.admission.node(), self.directory.record().store);
        let mut tuning = self.tuning;
        tuning.tcp.address = Some(self.address.clone()).filter(|address| !address.is_empty());
        let identity = Identity { cluster: founders.cluster(), node, incarnation: store };
        let transport =
            self.listen.map(|listen| listen_at(&listen, identity, &tuning, &logger)).transpose()?;
        if let Some(transport) = transport.as_ref().filter(|_| self.address.ends_with(":0")) {
            self.address = transport.local_address().to_string();
        }
        let versions = self.directory.versions()?;
        versions.begin_replica(GroupId::MAIN, self.known_version)?;
        let book = address_book(&self.admission, transport.as_ref()).with_versions(versions);
        let book = Arc::new(book);
        names.show(&book);

        let host = host(&tuning, transport.as_ref()).map_err(ServerError::Thread)?;
        let engine = Engine { log, host };
        let ground = Arc::new(Ground {
            server: node,
            book,
            engine: RwLock::new(Some(engine.clone())),
            transport,
            tcp: tuning.tcp.clone(),
            surroundings: Arc::new(World::new(tuning.tcp.clone(), Some(identity.cluster))),
            lines: Lines::new(tuning.tcp, ClusterPin::of_server(Some(identity.cluster))),
            states,
            tuning: GroupTuning { config: tuning.config, options: tuning.options },
            seed: self.seed,
            logger,
            events: self.events,
            started: SystemClock::new(),
            disk: Mutex::default(),
        });
        ground.look_at_disk();
        let Self { directory, address, skipped, .. } = self;
        let max_clients = tuning.max_clients;
        Ok(Prepared { ground, engine, directory, founders, address, skipped, max_clients })
    }
}

/// Returns the address book of a server that starts.
fn address_book(admission: &Admission, transport: Option<&TcpTransport>) -> AddressBook {
    let (node, first) = (admission.node(), Directory::founded_by(&admission.founders));
    let others: BTreeMap<_, _> =
        admission.addresses.clone().into_iter().filter(|(id, _)| *id != node.0).collect();
    let peers = transport.cloned().map(|transport| Arc::new(transport) as _);
    AddressBook::new(node, first, &others, peers)
}

impl Prepared {
    /// Starts the server. `state` is the initial state.
    pub(super) fn start<R: State>(self, state: R) -> Result<Server<R>, ServerError> {
        let node = self.start_main_group(state)?;
        let handle = node.handle();
        let (running, operator) = self.complete(Arc::new(handle.clone()), Box::new(|| node.stop()))?;
        Ok(Server::new(running, handle, operator))
    }

    /// Starts the replica of the main group. `state` is its initial state.
    fn start_main_group<R: State>(&self, state: R) -> Result<Node<Machine<R>>, ServerError> {
        let Self { ground, founders, .. } = self;
        let part = Part { group: GroupId::MAIN, node: ground.server, founders: founders.membership() };
        let machine = ground.machine(state, &part)?;
        let replica = Replica::new(machine, Directory::founded_by(founders), Arc::clone(&ground.book))
            .skipping(self.skipped.clone());
        let (tuning, logger) = (ground.tuning.clone(), &ground.logger);
        let node = ground.start::<R, ServerError>(&self.engine, part, replica, tuning, logger)?;
        let book = Arc::downgrade(&ground.book);
        node.handle().set_addresses(move || book.upgrade().map(|book| book.addresses()).unwrap_or_default());
        Ok(node)
    }

    /// Starts the other parts of the server. `main` is the replica of the main group, and `stop_node` stops its node.
    fn complete(
        self,
        main: Arc<dyn ReplicaHandle>,
        stop_node: StopNode,
    ) -> Result<(Running, Arc<Operator>), ServerError> {
        let Self { ground, founders, .. } = self;
        let (book, surroundings) = (Arc::clone(&ground.book), Arc::clone(&ground.surroundings));
        let operator = Arc::new(Operator { main, book, founders, surroundings });
        let groups = Arc::new(Groups::new(Arc::clone(&ground), Arc::clone(&operator)));
        let metrics = operator.main.metrics();
        metrics.add(GroupMetrics(Arc::downgrade(&groups)));
        if let Some(transport) = &ground.transport {
            metrics.add(transport.statistics());
            let member = Member {
                groups: Some(Arc::clone(&groups)),
                operator: Arc::clone(&operator),
                skipped: self.skipped,
                instructions: Instructions::default(),
                max_bytes: ground.tcp.max_message_bytes,
            };
            accept_clients(transport, member, self.max_clients, &ground)?;
        }

        let (node, logger) = (ground.server, ground.logger.new(o!("node" => ground.server.to_string())));
        let keeper = Keeper::new(Arc::clone(&operator), self.directory, node, self.address, logger);
        let running = Running {
            #[cfg(feature = "dashboard")]
            dashboard: None,
            keeper: Some(start_keeper(keeper, GroupKeeper::new(Arc::clone(&groups)))?),
            groups,
            stop_node: Some(stop_node),
            transport: ground.transport.clone(),
        };
        Ok((running, operator))
    }
}

/// Listens for the other servers. If the file `incarnations` is damaged, begins a new one.
///
/// The server can do without this file. It shows whether another server has lost its data, but such a server never
/// comes back with its old node id, because it has lost that too: both are in its file `identity`.
fn listen_at(
    address: &str,
    identity: Identity,
    tuning: &Tuning,
    logger: &Logger,
) -> Result<TcpTransport, ServerError> {
    let listen =
        || bind(address, |address| TcpTransport::bind(address, identity, tuning.tcp.clone(), logger.clone()));
    match listen() {
        Err(ServerError::Network(TcpError::Incarnations { path, source }))
            if source.kind() == io::ErrorKind::InvalidData =>
        {
            warn!(
                logger,
                "{} is damaged, so this server begins a new one: check the disk and the memory of this machine",
                path.display()
            );
            file_system().remove(&path).map_err(|source| ServerError::Directory { path, source })?;
            listen()
        }
        listening => listening,
    }
}

/// Has `member` answer clients, and servers that want to join.
fn accept_clients(
    transport: &TcpTransport,
    member: Member,
    max_clients: Option<usize>,
    ground: &Ground,
) -> Result<(), ServerError> {
    let free = || free_descriptors(&ground.network(GroupId::MAIN)).clamp(16, CLIENTS_MAX);
    let (max_clients, max_bytes) = (max_clients.unwrap_or_else(free), member.max_bytes);
    let reception = Reception::start(Arc::new(member), max_clients, max_bytes, &ground.logger);
    transport.accept_clients(Arc::new(reception.map_err(ServerError::Thread)?));
    Ok(())
}

/// Runs both keepers on one new thread, until the sender is dropped.
fn start_keeper(
    mut keeper: Keeper,
    mut groups: GroupKeeper,
) -> Result<(Sender<Infallible>, thread::JoinHandle<()>), ServerError> {
    let (stop, stopped) = bounded(0);
    let keep = move || {
        while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(ROUND)
            && block_on(keeper.round())
        {
            groups.round();
        }
    };
    let thread = thread::Builder::new().name("quorate-keeper".to_owned()).spawn(keep);
    Ok((stop, thread.map_err(ServerError::Thread)?))
}

/// Returns the host that runs the nodes of this server. The nodes of groups can fall asleep.
fn host(tuning: &Tuning, transport: Option<&TcpTransport>) -> io::Result<Host> {
    let (tick, config) = (tuning.options.tick, &tuning.config);
    let [heartbeat, election] = [config.heartbeat_ticks, config.election_ticks];
    Host::new(&Workers::shared()?).with_quiescence(
        transport,
        tick.saturating_mul(heartbeat),
        tick.saturating_mul(election),
    )
}

/// Opens the log, and checks that it belongs to this server.
fn open_log(
    directory: &mut DataDirectory,
    file_system: Arc<dyn FileSystem>,
    tuning: &Tuning,
    logger: &Logger,
) -> Result<DiskLog, ServerError> {
    let log = DiskLog::open_in(file_system, directory.join("log"), tuning.disk, logger.clone())?;
    note_log(directory, log.incarnation())?;
    Ok(log)
}

/// Checks that the opened log is the one that the server had before, or stores its id if the log is new.
pub(super) fn note_log(directory: &mut DataDirectory, opened: u64) -> Result<(), ServerError> {
    let Stage::Member { admission, log } = directory.record().stage.clone() else { return Ok(()) };
    match log {
        None => directory.enter(Stage::Member { admission, log: Some(opened) }),
        Some(log) if log != opened => Err(ServerError::LogReplaced(directory.join("log"))),
        Some(_) => Ok(()),
    }
}
