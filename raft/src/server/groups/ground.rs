//! The resources that all groups of a server share: the log, the network and the threads.

use std::sync::Arc;

use slog::Logger;

use crate::{
    consensus::{Config, Envelope, Membership, NodeId},
    env::sync::{Mutex, RwLock},
    group::GroupId,
    runtime::{Host, Node, Options, StartError, SystemClock},
    server::{
        address_book::AddressBook,
        line::Lines,
        machine::{Machine, Replica},
        recent_events::RecentEvents,
        report::DiskReport,
        surroundings::Surroundings,
    },
    sessions::Sessions,
    storage::{DiskLog, OpenError},
    transport::{TcpOptions, TcpTransport, Transport, tcp::TcpSender},
    typed::{MachineOf as _, State, States},
};

/// The settings of a group's replica. [`GroupBuilder::tune`](crate::server::GroupBuilder::tune) changes them.
///
/// The defaults are the settings of the server's own state, except that a group keeps less of its log, because there
/// may be thousands of groups: 64 KiB in memory ([`Config::max_log_bytes_in_memory`]), and 8 MiB on disk until a
/// snapshot replaces it ([`Options::compact_after_bytes`]).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupTuning {
    /// The configuration of Raft. The server chooses the node's id and the random seed itself.
    pub config: Config,
    /// The options of the node's runtime.
    pub options: Options,
}

impl GroupTuning {
    /// Returns the default settings for groups on a server with these settings.
    pub(in crate::server) fn of_many(&self) -> Self {
        let mut tuning = self.clone();
        let Self { config, options } = &mut tuning;
        config.max_log_bytes_in_memory = config.max_log_bytes_in_memory.min(64 << 10);
        options.compact_after_bytes = options.compact_after_bytes.min(8 << 20);
        tuning
    }
}

/// The resources that all groups of a server share.
pub(in crate::server) struct Ground {
    /// The id of this server.
    pub(in crate::server) server: NodeId,
    pub(in crate::server) book: Arc<AddressBook>,
    /// `None` after the server has stopped. Other handles may still exist then, and must not keep the directory locked.
    pub(in crate::server) engine: RwLock<Option<Engine>>,
    /// `None` for a server that is alone and does not listen for others.
    pub(in crate::server) transport: Option<TcpTransport>,
    pub(in crate::server) tcp: TcpOptions,
    pub(in crate::server) surroundings: Arc<dyn Surroundings>,
    /// The connections to other servers, for groups without a replica on this server.
    pub(in crate::server) lines: Arc<Lines>,
    /// The directory for states that store themselves on disk.
    pub(in crate::server) states: States,
    pub(in crate::server) tuning: GroupTuning,
    pub(in crate::server) seed: u64,
    pub(in crate::server) logger: Logger,
    /// The latest log messages of the server.
    pub(in crate::server) events: RecentEvents,
    /// When the server was started.
    pub(in crate::server) started: SystemClock,
    /// The status of the disk at the last [check](Self::look_at_disk).
    pub(in crate::server) disk: Mutex<DiskReport>,
}

/// The log and the threads that are necessary to run nodes.
#[derive(Clone)]
pub(in crate::server) struct Engine {
    pub(in crate::server) log: DiskLog,
    pub(in crate::server) host: Host,
}

/// A replica that must run on this server.
pub(in crate::server) struct Part {
    pub(in crate::server) group: GroupId,
    pub(in crate::server) node: NodeId,
    /// The members with which the group began.
    pub(in crate::server) founders: Membership,
}

impl Ground {
    /// Returns the log and the threads for nodes, unless the server has stopped.
    pub(in crate::server) fn engine(&self) -> Option<Engine> {
        self.engine.read().clone()
    }

    /// Creates the state machine of a replica on this server.
    pub(in crate::server) fn machine<R: State>(
        &self,
        state: R,
        part: &Part,
    ) -> Result<R::Machine, StartError> {
        Ok(R::Machine::begin(state, self.states.place(part.group, part.node))?)
    }

    /// Starts a replica on this server, and connects it to the network.
    pub(in crate::server) fn start<R: State, E: From<OpenError> + From<StartError>>(
        &self,
        engine: &Engine,
        part: Part,
        replica: Replica<R>,
        tuning: GroupTuning,
        logger: &Logger,
    ) -> Result<Node<Machine<R>>, E> {
        let Part { group, node, founders } = part;
        let storage = engine.log.group(group, node, founders)?;
        let machine = Sessions::new(replica);
        let GroupTuning { mut config, options } = tuning;
        (config.id, config.seed) = (node, self.seed ^ u64::from(group.0).rotate_left(32));
        let network = self.network(group);
        let started = engine.host.start(config, options, machine, storage, network, logger.clone())?;
        let handle = started.handle();
        if handle.status().core.membership == Membership::of_voters([node]) {
            // This node is the only voter, so it need not wait for an election timeout.
            handle.campaign();
        }
        if let Some(transport) = &self.transport {
            if group == GroupId::MAIN {
                transport.attach(handle);
            } else {
                transport.attach_group(group, node, handle);
            }
        }
        Ok(started)
    }

    /// Checks the free space on the disk. Call this on a thread that may block, because a disk that hangs delays it.
    pub(in crate::server) fn look_at_disk(&self) {
        if let Some(Ok((log_bytes, free_bytes))) = self.engine().map(|engine| engine.log.room()) {
            *self.disk.lock() = DiskReport { log_bytes, free_bytes, is_full: false };
        }
    }

    pub(in crate::server) fn network(&self, group: GroupId) -> Network {
        let tcp = self.transport.as_ref().map(|transport| transport.sender_of(group));
        tcp.map_or(Network::Nowhere(group), Network::Tcp)
    }
}

/// The network of a server. `Nowhere` is for a server that is alone and does not listen for others.
pub(in crate::server) enum Network {
    Tcp(TcpSender),
    Nowhere(GroupId),
}

impl Transport for Network {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        match self {
            Self::Tcp(sender) => sender.send(messages),
            Self::Nowhere(_) => messages.clear(),
        }
    }

    fn max_message_bytes(&self) -> usize {
        match self {
            Self::Tcp(sender) => sender.max_message_bytes(),
            Self::Nowhere(_) => usize::MAX,
        }
    }

    fn group(&self) -> GroupId {
        match self {
            Self::Tcp(sender) => sender.group(),
            Self::Nowhere(group) => *group,
        }
    }

    fn max_descriptors(&self) -> usize {
        match self {
            Self::Tcp(sender) => sender.max_descriptors(),
            Self::Nowhere(_) => 0,
        }
    }
}
