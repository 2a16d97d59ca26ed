//! Configures and starts a server.

use std::{
    fmt,
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use slog::Logger;

use super::Server;
use crate::{
    consensus::{Config, NodeId},
    error::ServerError,
    log::DiskOptions,
    logging::{self, default_logger},
    node::Options,
    state::State,
    tcp::{Secret, SecretError, TcpOptions},
};

/// Configures a server. [`Server::builder`] returns one with defaults that suit most programs, and
/// [`start`](Self::start) runs the server.
#[must_use = "call `start` to run the server"]
pub struct ServerBuilder<R> {
    pub(super) settings: Settings,
    state: PhantomData<fn(R)>,
}

impl<R> fmt::Debug for ServerBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerBuilder").field("directory", &self.settings.directory).finish_non_exhaustive()
    }
}

/// The settings of a server. They do not depend on the type of its state.
pub(super) struct Settings {
    pub(super) directory: PathBuf,
    pub(super) listen: Option<String>,
    pub(super) advertise: Option<String>,

    pub(super) mode: BootstrapMode,
    pub(super) takes_over: bool,
    pub(super) is_learner: bool,
    pub(super) priority: u32,
    pub(super) timeout: Option<Duration>,
    pub(super) config: ServerConfig,
    #[cfg(feature = "dashboard")]
    pub(super) dashboard: Option<String>,
    pub(super) logger: Logger,
    /// Counts the lines that do not reach the logger.
    pub(super) dropped_lines: Arc<AtomicU64>,
    /// The latest version of the state that the program supports.
    pub(super) known_version: u32,
}

/// The settings of a server that have a default. The fields are the options of the library's lower layers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The configuration of Raft. The server chooses the node's id and the random seed itself. It always
    /// [forwards proposals](Config::forward_proposals), because any server accepts commands.
    pub raft: Config,
    /// The options of the node's runtime.
    pub node: Options,
    /// The options of the log on disk.
    pub disk: DiskOptions,
    /// The options of the network. The server chooses itself where it keeps the files for it.
    pub tcp: TcpOptions,
    /// The maximum number of connected clients. If another client connects, the server closes the connection
    /// that was idle for longest. Default: the number of files that the process may open (`ulimit -n`), less
    /// those that the node needs, and at most 16,384.
    pub max_clients: Option<usize>,
    /// The limit (`docs/guide/limits.md`) for the memory that the connections of clients use together, in
    /// bytes. Above half of it, no further requests are read, so that there is room for replies. Default: 256
    /// MiB.
    ///
    /// If this is too small, clients with large messages wait for each other. If it is too large, clients
    /// that do not read their replies can use that much memory.
    pub max_client_bytes: usize,
    /// The maximum number of commands that this server has passed from clients to a group, and that are not
    /// applied yet. Within this cap, it passes a 32nd of it, plus as many as the group has applied in the
    /// last half second. Each connection may always have one request. Default: 2,048.
    ///
    /// 0 means 1, and more than half of the main group's [`Options::max_pending_requests`] means that half. A
    /// named group with a smaller one may refuse the requests of all clients as busy while some are greedy.
    ///
    /// If this is too small, busy clients are slow: the group commits at most this many commands at a time.
    /// If it is too large, expensive commands that follow many cheap ones delay the other clients for long
    /// (`docs/guide/limits.md`).
    pub max_client_commands: usize,
    /// The leader cancels the join of a server that has not answered for this time, and removes it. The
    /// server must then be started with an empty directory. Default: 3 minutes.
    ///
    /// If this is too small, a new server whose machine is rebooted before it has caught up must begin again.
    /// If it is too large, a server that is lost stays listed for longer, which delays nothing else.
    pub join_timeout: Duration,
    /// The time after a command at which the replicas of its group are compared
    /// (`docs/guide/state_machines.md`). With `None`, this server begins no comparisons. Default: 10 seconds.
    ///
    /// The server waits longer if digests take long, so that they need only a small part of its processor
    /// time. If this is too large, a difference is found late, and more commands may have caused it.
    pub verify_interval: Option<Duration>,
    /// The pause between two passes of the scrubber (`docs/guide/recovery.md`), which reads all entries and
    /// snapshots from the disk. With `None`, there is no scrubber. Default: 1 minute.
    ///
    /// If this is too large, the other copies of an entry may be damaged too before the first one is
    /// repaired.
    pub scrub_interval: Option<Duration>,
    /// How fast the scrubber reads, in bytes per second. Default: 4 MiB.
    ///
    /// If this is too small, a pass takes long. If it is too large, commits wait for the disk.
    pub scrub_bytes_per_second: u64,
    /// See [`set_session_limits`](crate::internals::set_session_limits).
    pub(crate) session_limits: Option<(usize, u64)>,
}

/// How a new server becomes a member of a cluster.
pub(super) enum BootstrapMode {
    /// It becomes a new cluster with one server.
    Alone,
    Create(Vec<String>),
    /// It joins with the help of one of these servers.
    Join(Vec<String>),
}

impl BootstrapMode {
    /// Returns the addresses of servers that the program has given.
    pub(super) fn addresses(&self) -> &[String] {
        match self {
            Self::Alone => &[],
            Self::Create(addresses) | Self::Join(addresses) => addresses,
        }
    }
}

impl<R: State> ServerBuilder<R> {
    pub(super) fn new(directory: &Path) -> Self {
        let config = ServerConfig {
            raft: Config::new(NodeId(1), 0),
            node: Options::default(),
            disk: DiskOptions::default(),
            // A server receives snapshots into files, so only its disk limits their size.
            tcp: TcpOptions { max_snapshot_bytes: u64::MAX, ..TcpOptions::default() },
            max_clients: None,
            max_client_bytes: 256 << 20,
            max_client_commands: 2_048,
            join_timeout: Duration::from_secs(180),
            verify_interval: Some(Duration::from_secs(10)),
            scrub_interval: Some(Duration::from_secs(60)),
            scrub_bytes_per_second: 4 << 20,
            session_limits: None,
        };
        let settings = Settings {
            directory: crate::env::fs::absolute(directory),
            listen: None,
            advertise: None,

            mode: BootstrapMode::Alone,
            takes_over: false,
            is_learner: false,
            priority: 0,
            timeout: None,
            config,
            #[cfg(feature = "dashboard")]
            dashboard: None,
            logger: default_logger(),
            dropped_lines: Arc::default(),
            known_version: R::VERSION,
        };
        Self { settings, state: PhantomData }
    }

    /// Sets the address (`host:port`) at which the server listens for other servers and for clients. Without
    /// it, they cannot reach this server.
    ///
    /// Without a [secret](Self::secret_file), only loopback addresses are allowed, such as `127.0.0.1:7000`.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = Some(address.into());
        self
    }

    /// Sets the address at which other servers and clients reach this server, if it differs from the one at
    /// which it [listens](Self::listen). This is the case in many containers, and for a server that listens
    /// on all addresses of its machine (`0.0.0.0:7000`).
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Reads the cluster's secret from a file. All servers have the same one, which nobody else may know. See
    /// [`Secret`] for how to create it, and those of admins and clients. The server reads the file again
    /// every second, so that you can change the secret (`docs/guide/security.md`) without a restart.
    ///
    /// # Errors
    /// [`SecretError`] if the file cannot be read, or does not contain a secret.
    pub fn secret_file(self, path: impl AsRef<Path>) -> Result<Self, SecretError> {
        Ok(self.secret(Secret::from_file(path)?))
    }

    /// Like [`secret_file`](Self::secret_file), for a secret that is not in a file.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.settings.config.tcp.secret = Some(secret);
        self
    }

    /// Uses TLS certificates instead of a secret, by which servers and clients prove that they belong to the
    /// cluster. The certificates of servers need the DNS name
    /// [`Tls::SERVER`](crate::tcp::Tls::SERVER).
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::tcp::Tls) -> Self {
        self.settings.config.tcp.tls = Some(tls.for_servers());
        self
    }

    /// Allows the server to listen without a secret at an address that other machines can reach. **Everyone
    /// who can reach the address can then read and change all data.** Use this only in a network that nobody
    /// else can reach.
    pub fn insecure(mut self) -> Self {
        self.settings.config.tcp.insecure = true;
        self
    }

    /// Creates a cluster of the servers at these addresses. This server must be one of them, and all of them
    /// must be given the same list. They can be started at different times: `start` waits until all of them
    /// are running.
    ///
    /// Without this and without [`join`](Self::join), a new server creates a cluster with itself as the only
    /// member. You can add others later.
    ///
    /// A server that belongs to a cluster already only looks for its members at these addresses, in case they
    /// have moved (`docs/guide/membership.md`). The list never adds or removes a member.
    pub fn cluster<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.settings.mode = BootstrapMode::Create(addresses.into_iter().map(Into::into).collect());
        self
    }

    /// Joins the cluster to which the server at `member` belongs. You can call this several times to name
    /// several members. At least one of them must be running. A DNS name with several IP addresses stands for all
    /// of them, and may include this server.
    ///
    /// A server that belongs to a cluster already only looks for its members at these addresses, in case they
    /// have moved (`docs/guide/membership.md`).
    pub fn join(mut self, member: impl Into<String>) -> Self {
        match &mut self.settings.mode {
            BootstrapMode::Join(members) => members.push(member.into()),
            BootstrapMode::Alone | BootstrapMode::Create(_) => {
                self.settings.mode = BootstrapMode::Join(vec![member.into()]);
            }
        }
        self
    }

    /// Joins as a learner, and stays one: a **read replica**, which serves reads from its own
    /// copy of every group, and has no vote. It never creates a cluster, so it needs [`join`](Self::join).
    /// With [`cluster`](Self::cluster), it joins the servers in that list.
    ///
    /// This has an effect only when the server is started for the first time. From then on the cluster stores
    /// its role, which [`promote`](crate::Admin::promote) and [`demote`](crate::Admin::demote) change. A
    /// server that takes over from another one gets the role of that one.
    pub fn learner(mut self) -> Self {
        self.settings.is_learner = true;
        self
    }

    /// Sets how much this server is preferred as a leader, for example because it is near the clients. It may
    /// be different at each start. Default: 0.
    ///
    /// The leader of each group transfers its leadership (thesis §3.10) to a voter with a higher priority,
    /// when that has been healthy and current for 5 seconds. The time doubles with each attempt, up to 320
    /// seconds. Unlike [`Config::election_priority`], this has no effect on votes.
    pub fn leader_priority(mut self, priority: u32) -> Self {
        self.settings.priority = priority;
        self
    }

    /// Lets this server replace an earlier one at the same address. If the directory of this server is new,
    /// but the cluster already lists a server at its address, the data of that server are lost. This server
    /// then joins under a new id, and the old one is removed.
    ///
    /// This server gets the data from the others, so a majority of the cluster's servers must be running with
    /// their data. If the old directory is damaged beyond repair (`docs/guide/recovery.md`), move it aside
    /// first, and do not delete it.
    pub fn take_over(mut self) -> Self {
        self.settings.takes_over = true;
        self
    }

    /// Sets how long [`start`](Self::start) waits for other servers. By default it waits without a limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = Some(timeout);
        self
    }

    /// Sets the logger for the messages of the server: see [`logging`](crate::logging). By default, the
    /// server prints warnings and errors to the standard error. With the feature `tracing`, it sends all
    /// messages to the subscriber of the crate `tracing` instead.
    ///
    /// ```no_run
    /// # use quorate::{Server, logging};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Queue;
    /// # impl quorate::Replicated for Queue { type Command = (); type Reply = (); type Query = (); type Answer = ();
    /// #     fn query(&self, (): ()) {} fn apply(&mut self, (): ()) {} }
    /// # fn main() -> Result<(), quorate::server::ServerError> {
    /// let server = Server::builder("data/1").logger(logging::to_stderr(logging::Level::Info)).start(Queue)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn logger(mut self, logger: Logger) -> Self {
        self.settings.logger = logger;
        self
    }

    /// Changes the settings that have a default: see [`ServerConfig`].
    pub fn configure(mut self, change: impl FnOnce(&mut ServerConfig)) -> Self {
        change(&mut self.settings.config);
        self
    }

    /// Starts the server. `state` is the initial state, which must be the same on all servers. A server that
    /// has run before continues with the state that it had.
    ///
    /// Returns when the server belongs to a cluster. It is possible that the cluster has no leader yet.
    ///
    /// # Errors
    /// [`ServerError`], whose message says what to do.
    pub fn start(mut self, state: R) -> Result<Server<R>, ServerError> {
        self.settings.logger = logging::counting_drops(self.settings.logger, &self.settings.dropped_lines);
        let started = self.assemble(state);
        logging::flush();
        started
    }

    fn assemble(self, state: R) -> Result<Server<R>, ServerError> {
        #[cfg(feature = "dashboard")]
        let browsers = self.settings.listen_for_browsers()?;
        let starting = self.settings.enter_cluster()?;
        #[cfg(feature = "dashboard")]
        let logger = starting.settings.logger.clone();
        let server = starting.start(state)?;
        #[cfg(feature = "dashboard")]
        server.serve_dashboard(browsers, logger)?;
        Ok(server)
    }
}
