//! A thread-based TCP transport with one connection from each node to every other node. Start with
//! [`TcpTransport`].
//!
//! # How it works
//!
//! - Connections are unidirectional. Each node opens a connection to each peer to send messages, and receives
//!   messages on the connections that its peers open. Nodes thus never have to choose between two
//!   connections, and a node that can only dial or only accept still works in one direction. The reverse
//!   direction of a connection carries only the handshake response and the replies to pings.
//! - Both sides check the protocol version, cluster ID, node ID and incarnation ([`Identity`]). An **incarnation** is
//!   a random number that identifies a node's storage, and each node stores its peers' incarnations in the
//!   [`TcpOptions::incarnations`] file. If a node comes back with an empty disk under its old ID, it has a new
//!   incarnation, so every peer that has seen it before refuses its connections.
//! - A [`Node`](quorate_node::Node) that is an initial voter and has empty storage neither votes nor stores entries
//!   until all other initial voters have stored its incarnation. A node that joins the cluster later does not wait
//!   like this, so some peers might not notice that it has lost its disk. Always add a node under a new ID.
//! - Each process picks a random number at startup and sends it in its handshakes. If two processes
//!   alternately connect with the same node ID and incarnation, someone has started a copy of the node's data
//!   directory. This is dangerous, because together they could vote twice. All peers then log an error and
//!   refuse both processes until one is stopped.
//! - A frame's length is checked before memory is allocated for it, and a checksum protects its contents. An
//!   unauthenticated peer can hold one connection and a few kilobytes, for at most [`TcpOptions::timeout`].
//! - A node's main loop writes small messages to the socket itself, if it can do so without blocking. A single
//!   thread, the poller, handles the remaining writes and all reads, for all peers.
//! - Each peer has a bounded queue. When it is full, new messages are dropped. If a peer is unreachable, its
//!   queue is cleared after each connection attempt. Votes, heartbeats and responses take priority over
//!   queued entries.
//! - If a peer's connection to this node closes and this node cannot connect to the peer either, the peer is
//!   [reported as down](quorate_node::Handle::report_down) to all groups. When a process exits, both happen
//!   within a round trip.
//! - Snapshots are sent on a separate connection, so that they do not delay heartbeats. The receiver
//!   acknowledges each chunk. A transfer has no overall deadline, and times out only if data stops arriving.
//!   If the connection breaks, the next one resumes the transfer.
//! - Thread names start with the node ID: `n1-listen` accepts connections, `n1-poller` serves them, and
//!   `n1-reload`, if needed, watches the credentials. The other threads are temporary: `n1-dial-n2` connects
//!   to n2, `n1-snap-n2` sends it snapshots, and `n1-caller` handles an incoming handshake or snapshot.
//!   Failed operations are retried with exponential backoff.
//!
//! # Access control
//!
//! - With a shared secret ([`TcpOptions::secret`]), any process that knows the cluster's secret can act as a
//!   node. This is the simplest option.
//! - With TLS (`TcpOptions::tls`, which requires the `tls` feature), a process needs a certificate from the
//!   cluster's certificate authority, and can act only as the node named in it.
//! - With neither, **any accepted caller can impersonate any node**, and then read all messages, vote and append
//!   entries. In this case, the transport listens only on loopback addresses, and on Linux accepts only its own user
//!   and root, unless [`TcpOptions::insecure`] is set. Checksums detect accidental corruption, but not tampering.
//!
//! The security guide (`docs/guide/security.md`) explains what each option protects against.
//!
//! `docs/wire-format.md` specifies the protocol.
//!
//! # How to read the code
//!
//! [`TcpTransport`] is the public interface, and `state` has what its threads share. `outbound` dials peers, and
//! `inbound` accepts connections. Both run the handshake of `handshake.rs` and `hello.rs`, and `security` adds the
//! shared secret or TLS. `connection.rs` wraps the socket, and `frame.rs` frames the data on it.
//!
//! An outgoing message goes from `sender.rs` to `peer`, which queues it and writes it. `poller.rs` finishes those
//! writes, and reads and delivers incoming messages. `flow_control.rs` keeps bulk data from delaying heartbeats.
//! `outbound` and `inbound` also transfer snapshots, whose data `snapshot` reads and buffers. `client.rs` and
//! `pacer.rs` let a `Server` serve its clients on the same port.
//!
//! # Example: a three-node cluster
//! ```
//! use std::io::Read;
//!
//! use quorate_log::{DiskLog, DiskOptions};
//! use quorate_node::{
//!     GroupId, Node, BoxError, StateMachine,
//!     consensus::{Bytes, EntryId, Membership, NodeId, WriteSnapshotFn, discard_logger},
//! };
//! use quorate_tcp::{Identity, TcpOptions, TcpTransport};
//!
//! /// Counts commands.
//! struct Count(u64);
//!
//! impl StateMachine for Count {
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!     fn apply(&mut self, _id: EntryId, _command: &Bytes) -> Result<u64, BoxError> {
//!         self.0 += 1;
//!         Ok(self.0)
//!     }
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//!     fn snapshot(&self) -> WriteSnapshotFn {
//!         let count = self.0;
//!         Box::new(move |output| output.write_all(&count.to_be_bytes()))
//!     }
//!     fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
//!         let mut count = [0; 8];
//!         snapshot.read_exact(&mut count)?;
//!         self.0 = u64::from_be_bytes(count);
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let logger = discard_logger();
//! let voters = [1, 2, 3].map(NodeId);
//! # let data = tempfile::tempdir()?;
//! # let data = data.path();
//! let mut storages = Vec::new();
//! let mut transports = Vec::new();
//! for node in voters {
//!     let directory = data.join(node.to_string());
//!     let initial = Membership::of_voters(voters);
//!     let log = DiskLog::open(directory.join("log"), DiskOptions::default(), logger.clone())?;
//!     let storage = log.group(GroupId::DEFAULT, node, initial)?;
//!     let identity = Identity { cluster: 7, node, incarnation: storage.incarnation() };
//!     let options = TcpOptions { incarnations: Some(directory.join("incarnations")), ..TcpOptions::default() };
//!     // Port 0 means any free port. A real node needs a port that its peers know.
//!     transports.push(TcpTransport::bind("127.0.0.1:0", identity, options, logger.clone())?);
//!     storages.push(storage);
//! }
//! let mut nodes = Vec::new();
//! for ((node, storage), transport) in voters.into_iter().zip(storages).zip(&transports) {
//!     for (peer, other) in voters.into_iter().zip(&transports) {
//!         transport.set_peer(peer, other.local_address().to_string());
//!     }
//!     let started = Node::start(node, Count(0), storage, transport.sender())?;
//!     transport.attach(started.handle());
//!     nodes.push(started);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Paths that start with `docs` refer to [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod client;
mod connect_error;
mod connection;
mod deadline;
mod dial;
mod error;
mod flow_control;
mod frame;
mod handshake;
mod hello;
mod inbound;
#[doc(hidden)]
pub mod internals;
mod metrics;
mod options;
mod outbound;
mod pacer;
mod peer;
mod poller;
mod role;
mod security;
mod sender;
mod snapshot;
mod sockets;
mod state;
mod statistics;
mod threads;

use std::{
    fmt,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use quorate_env::{self as env, group, health, logging, util};
use quorate_node::{
    consensus,
    internals::{HeartbeatInbox, HeartbeatTransport, ServerHeartbeat},
    transport::Inbox,
};
use slog::{Logger, info, o, warn};

#[cfg(feature = "tls")]
pub use self::security::tls::{Tls, TlsError};
use self::{
    deadline::Deadline,
    peer::queue::Queued,
    snapshot::{partial::PartialSnapshots, spool::Spools},
    sockets::Sockets,
    state::{Shared, duplicate_nodes::DuplicateDetector, inboxes::Inboxes, incarnations::Incarnations},
    statistics::Counters,
    threads::Threads,
};
pub use self::{
    error::TcpError,
    hello::Identity,
    metrics::TcpMetrics,
    options::{TcpOptions, TcpOptionsError},
    role::Role,
    security::secret::{Secret, SecretError},
    sender::TcpSender,
    statistics::ConnectionRefusal,
};

use self::{
    consensus::NodeId,
    env::{max_descriptors, random_u64, sync::RwLock},
    group::GroupId,
    health::Conditions,
    util::codec,
};

/// A server's TCP transport, which manages connections to and from its peers. Clones refer to the same
/// transport. Its threads exit when the last clone is dropped or [`stop`](Self::stop) is called.
#[derive(Clone)]
pub struct TcpTransport {
    running: Arc<Running>,
}

/// Stops the threads on drop.
struct Running(Arc<Shared>);

impl TcpTransport {
    /// Creates a transport that listens on `listen`, without connecting to any peer yet. Without a
    /// [secret](TcpOptions::secret) or TLS, only loopback addresses are allowed, unless
    /// [`TcpOptions::insecure`] is set. [`TcpOptions::incarnations`] is required.
    ///
    /// # Errors
    /// Returns a [`TcpError`] if the transport cannot be started, in which case no threads are left running.
    pub fn bind(
        listen: impl ToSocketAddrs,
        identity: Identity,
        options: TcpOptions,
        logger: Logger,
    ) -> Result<Self, TcpError> {
        if identity.assigned_node().is_none() {
            return Err(TcpError::Identity);
        }
        if options.incarnations.is_none() && !options.overrides.incarnations_in_memory {
            return Err(TcpError::NoIncarnationsFile);
        }
        let bound = Self::start(listen, identity, options, &Conditions::new(logging::non_blocking(logger)));
        logging::flush();
        bound
    }

    fn start(
        listen: impl ToSocketAddrs,
        identity: Identity,
        options: TcpOptions,
        conditions: &Conditions,
    ) -> Result<Self, TcpError> {
        options.validate()?;
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            tls.mark_listening();
        }
        let logger = conditions.logger().new(o!("node" => identity.node.to_string()));
        let mut options = options.fitted(max_descriptors());
        #[allow(clippy::disallowed_methods, reason = "simulations use IP addresses, which need no lookup")]
        let listen: Vec<SocketAddr> = listen.to_socket_addrs().map_err(TcpError::Listen)?.collect();
        inbound::exposure::check(&listen, &options, &logger)?;
        let incarnations = Incarnations::open(options.incarnations.clone())?;
        let spools = options.snapshot_directory.clone();
        let spools = Spools::open(spools).map_err(|cause| TcpError::SnapshotDirectory {
            path: options.snapshot_directory.clone().unwrap_or_default(),
            cause,
        })?;
        let (poller, poller_thread) = poller::create().map_err(TcpError::Thread)?;
        let listener = inbound::listener::bind(&listen).map_err(TcpError::Listen)?;
        let local_address = listener.local_addr().map_err(TcpError::Listen)?;
        if let Some(address) = options.address.as_mut().filter(|address| address.ends_with(":0")) {
            *address = local_address.to_string();
        }
        let shared = Arc::new(Shared {
            identity,
            local_address,
            peers: RwLock::default(),
            inboxes: Inboxes::default(),
            client_acceptor: RwLock::default(),
            heartbeat_inbox: RwLock::default(),
            incarnations,
            boot_id: random_u64(),
            duplicates: DuplicateDetector::new(
                options.overrides.max_backoff.max(options.setup_timeout()).saturating_mul(4),
            ),
            removed: RwLock::default(),
            known_peers: RwLock::default(),
            predecessors: RwLock::default(),
            claims: state::claims::Claims::default(),
            unauthenticated: Sockets::new(),
            incoming: Sockets::new(),
            spools,
            partial_snapshots: PartialSnapshots::default(),
            counters: Counters::default(),
            conditions: conditions.with_logger(logger.clone()),
            threads: Arc::new(Threads::new(logger.clone())),
            poller,
            options,
            logger,
        });
        Self::spawn_threads(&shared, poller_thread, listener)
    }

    fn spawn_threads(
        shared: &Arc<Shared>,
        poller_thread: poller::PollerThread,
        listener: env::net::TcpListener,
    ) -> Result<Self, TcpError> {
        let running = Arc::new(Running(Arc::clone(shared)));
        let own = Arc::clone(shared);
        shared
            .threads
            .spawn(shared.thread_name("poller"), move || poller_thread.run(&own))
            .map_err(TcpError::Thread)?;
        let own = Arc::clone(shared);
        let name = shared.thread_name("listen");
        let backoff = shared.backoff(0);
        let listen = move || inbound::listener::run(&own, &listener);
        shared.threads.supervise(name, backoff, listen).map_err(TcpError::Thread)?;

        inbound::credentials::watch(&running.0).map_err(TcpError::Thread)?;
        if shared.identity.assigned_node().is_some() {
            info!(shared.logger, "listening at {}", shared.local_address);
        }
        Ok(Self { running })
    }

    /// Returns the address that the transport is listening on, including any port assigned by the OS.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.running.0.local_address
    }

    /// Sets the address of `node` as `host:port`, replacing any previous address. The host name is resolved
    /// on every connection attempt. Does nothing if `node` is this node.
    ///
    /// If the node is unreachable at this address, the transport also tries the address that the node last
    /// announced ([`TcpOptions::address`]).
    pub fn set_peer(&self, node: NodeId, address: impl Into<String>) {
        self.running.0.removed.write().remove(&node);
        self.running.0.set_peer(node, address.into());
    }

    /// Removes a peer: closes the connections to it and drops messages for it. The node can still connect and
    /// send messages, because it may not know yet that it was removed from the cluster. If it announces its
    /// [address](TcpOptions::address), it even becomes a peer again. Use [`refuse_peer`](Self::refuse_peer)
    /// to prevent both.
    pub fn remove_peer(&self, node: NodeId) {
        self.running.0.remove_peer(node);
    }

    /// Removes a peer like [`remove_peer`](Self::remove_peer), and refuses its connections until
    /// [`set_peer`](Self::set_peer) is called for it again. Use this for a node that was removed from the
    /// cluster. Call it on all remaining nodes, and again after each of their restarts.
    ///
    /// With TLS, this also keeps out an attacker who has compromised the removed machine, because a process
    /// can act only as the node named in its certificate. With a secret, the attacker is not kept out,
    /// because anyone who knows the secret can use any node ID. In that case, rotate the secret.
    pub fn refuse_peer(&self, node: NodeId) {
        // Mark the node as removed first, so that a connection in mid-handshake is either refused or closed
        // below.
        self.running.0.removed.write().insert(node);
        self.remove_peer(node);
    }

    /// Declares that `cluster` has been retired and that this node's cluster has taken over its state. The
    /// old cluster's nodes are still refused, but their error says that it was retired.
    pub fn add_predecessor(&self, cluster: u64) {
        self.running.0.predecessors.write().insert(cluster);
    }

    /// Returns the number of file descriptors left for a server's clients: the process limit (`ulimit -n`)
    /// minus the maximum that this transport and a log need.
    pub fn free_descriptors(&self) -> usize {
        // Reserved for log files, snapshots, and the file descriptors that every process has open.
        const OTHER_DESCRIPTORS: usize = 64;
        let max = max_descriptors().map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
        max.saturating_sub(self.running.0.options.max_descriptors()).saturating_sub(OTHER_DESCRIPTORS)
    }

    /// Returns the sender to pass to the node when starting it.
    #[must_use]
    pub fn sender(&self) -> TcpSender {
        self.sender_of(GroupId::DEFAULT)
    }

    /// Returns the sender for this server's replica of `group`. All groups share the connections to other
    /// servers.
    #[must_use]
    pub fn sender_of(&self, group: GroupId) -> TcpSender {
        TcpSender::new(Arc::clone(&self.running.0), group)
    }

    /// Delivers received messages to `inbox`, such as the [`Handle`](quorate_node::Handle) of a node. Messages that
    /// arrive before this call are dropped.
    pub fn attach(&self, inbox: impl Inbox) {
        self.running.0.inboxes.attach(GroupId::DEFAULT, self.running.0.identity.node, Arc::new(inbox));
    }

    /// Delivers messages for `replica` of `group` to `inbox`, replacing the group's previous inbox.
    ///
    /// # Errors
    /// [`TcpError::Replica`] unless the low 32 bits of `replica` equal this server's ID. In all groups except
    /// [`GroupId::DEFAULT`], the transport uses these bits to route messages to a replica's server.
    pub fn attach_group(&self, group: GroupId, replica: NodeId, inbox: impl Inbox) -> Result<(), TcpError> {
        let server = self.running.0.identity.node;
        if group.server_of(replica) != server {
            return Err(TcpError::Replica { replica, server });
        }
        self.running.0.inboxes.attach(group, replica, Arc::new(inbox));
        Ok(())
    }

    /// Drops messages for `group` from now on.
    pub fn detach_group(&self, group: GroupId) {
        self.running.0.inboxes.detach(group);
    }

    /// Returns the peers to which this node currently has an outgoing connection.
    #[must_use]
    pub fn connected_peers(&self) -> Vec<NodeId> {
        self.running.0.peers.read().values().filter(|peer| peer.is_connected()).map(|peer| peer.id).collect()
    }

    /// Updates the conditions that report credential problems, without rereading the credential files.
    pub fn check_credentials(&self) {
        inbound::credentials::check(&self.running.0);
    }

    /// Returns the transport's metrics.
    #[must_use]
    pub fn metrics(&self) -> TcpMetrics {
        TcpMetrics(Arc::clone(&self.running.0))
    }

    /// Closes all connections and waits for the threads to exit, even if other clones exist. No more messages
    /// are delivered.
    ///
    /// Blocks for up to about [`TcpOptions::timeout`]. Only a thread that is blocked in a DNS lookup is left
    /// behind to exit later.
    pub fn stop(&self) {
        self.running.0.stop();
    }
}

impl Shared {
    fn stop(&self) {
        let was_running = self.threads.stop();
        // No peer can be added after this loop, because `set_peer` sees that the transport is stopping.
        for peer in std::mem::take(&mut *self.peers.write()).values() {
            peer.close();
        }
        self.poller.wake();
        self.unauthenticated.close();
        self.incoming.close();
        self.inboxes.clear();
        let client_acceptor = self.client_acceptor.write().take();
        let heartbeat_inbox = self.heartbeat_inbox.write().take();
        drop((client_acceptor, heartbeat_inbox));
        let deadline = Deadline::after(self.options.setup_timeout().saturating_mul(2));
        let mut left = usize::MAX;
        while left > 0 && !deadline.has_passed() {
            inbound::listener::wake(self.local_address);
            left = self.threads.wait((self.options.setup_timeout() / 10).min(Duration::from_secs(1)));
        }
        if was_running && left > 0 {
            warn!(self.logger, "{left} network threads did not stop in time and will exit later");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shared = &self.running.0;
        f.debug_struct("TcpTransport")
            .field("identity", &shared.identity)
            .field("local_address", &shared.local_address)
            .finish_non_exhaustive()
    }
}

impl HeartbeatTransport for TcpTransport {
    fn boot_id(&self) -> u64 {
        self.running.0.boot_id
    }

    fn receive_server_heartbeats(&self, inbox: Arc<dyn HeartbeatInbox>) {
        *self.running.0.heartbeat_inbox.write() = Some(inbox);
    }

    fn send_server_heartbeat(&self, to: NodeId, heartbeat: ServerHeartbeat) {
        // Without a connection, the heartbeat is dropped. The receiver notices that one is missing.
        if let Some(peer) = self.running.0.peer(to).filter(|peer| peer.is_connected()) {
            peer.enqueue(Queued::ServerHeartbeat(codec::encode(&heartbeat)));
            self.running.0.send_queued(&peer);
        }
    }
}
