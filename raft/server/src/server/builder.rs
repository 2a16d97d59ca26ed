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
    metadata::OptionalAddress,
    node::Options,
    state::State,
    tcp::{Secret, SecretError, TcpOptions},
};

/// Configures a server. [`Server::builder`] returns a builder with defaults that suit most applications, and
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

/// Server settings, independent of the state machine type.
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
    /// Number of log lines dropped before reaching the logger.
    pub(super) dropped_lines: Arc<AtomicU64>,
    /// The latest state machine version that the application supports.
    pub(super) known_version: u32,
}

/// Optional server settings, including the options of the library's lower layers.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The Raft configuration. The server chooses the node ID itself, and derives the election priority from
    /// [`ServerBuilder::leader_priority`]. It always [forwards proposals](Config::forward_proposals), because
    /// any server accepts commands.
    pub raft: Config,
    /// Node runtime options.
    pub node: Options,
    /// On-disk log options.
    pub disk: DiskOptions,
    /// Network options. The server chooses the location of the transport's files itself.
    pub tcp: TcpOptions,
    /// Maximum number of connected clients. At the limit, a new connection evicts the one that has been idle
    /// longest. Default: the file descriptor limit (`ulimit -n`) minus what the node needs, capped at 16,384.
    pub max_clients: Option<usize>,
    /// Total memory limit for client connections, in bytes (`docs/guide/limits.md`). Above half of the limit,
    /// the server stops reading requests to leave room for replies. Default: 256 MiB.
    ///
    /// If this is too small, clients with large messages wait for each other. If it is too large, clients
    /// that do not read their replies can use that much memory.
    ///
    /// A reply that exceeds the limit blocks its connection's reads until memory is available. If the state
    /// machine also hangs, reads queued behind commands wait until those time out.
    pub max_client_bytes: usize,
    /// Maximum number of client commands that this server has submitted to a group and that are not yet
    /// applied. The effective limit adapts to the group's speed: it is 1/32 of this value plus the number of
    /// commands that the group applied in the last half second, up to this value. Each connection is always
    /// allowed one request. Default: 2,048.
    ///
    /// The value is clamped between 1 and half of the main group's [`Options::max_pending_requests`]. In a
    /// named group with a smaller `max_pending_requests`, a few greedy clients can cause all clients'
    /// requests to be rejected as busy.
    ///
    /// If this is too small, throughput suffers, because the group commits at most this many commands at a
    /// time. If it is too large, expensive commands that follow many cheap ones cause long delays for other
    /// clients (`docs/guide/limits.md`).
    pub max_client_commands: usize,
    /// How long a joining server may be unresponsive before the leader cancels the join and removes it.
    /// Default: 3 minutes.
    ///
    /// If this is too small, a new server that is rebooted before it has caught up must start over. If it is
    /// too large, a dead server stays listed longer, but nothing else is delayed.
    pub join_timeout: Duration,
    /// Delay between a command and the next comparison of its group's replicas
    /// (`docs/guide/state_machines.md`). With `None`, this server starts no comparisons. Default: 10 seconds.
    ///
    /// The server extends the interval if digests are slow, so that they use only a small fraction of its CPU
    /// time. If this is too large, divergence is detected late, and more commands could have caused it.
    pub verify_interval: Option<Duration>,
    /// Delay between two passes of the scrubber (`docs/guide/recovery.md`), which reads all entries and
    /// snapshots from disk. `None` disables the scrubber. Default: 1 minute.
    ///
    /// If this is too large, the other copies of an entry may also become corrupt before the first one is
    /// repaired.
    pub scrub_interval: Option<Duration>,
    /// How fast the scrubber reads, in bytes per second. Default: 4 MiB.
    ///
    /// If this is too small, a pass takes a long time. If it is too large, the scrubber's disk I/O delays
    /// commits.
    pub scrub_bytes_per_second: u64,
    /// See [`set_session_limits`](crate::internals::set_session_limits).
    pub(crate) session_limits: Option<(usize, u64)>,
}

/// How a new server becomes a member of a cluster.
pub(super) enum BootstrapMode {
    /// Create a new single-server cluster.
    Alone,
    Create(Vec<String>),
    /// Join through one of these servers.
    Join(Vec<String>),
}

impl BootstrapMode {
    /// Returns whether the server at `own` would create a cluster by itself if its directory were empty.
    pub(super) fn creates_alone(&self, own: &OptionalAddress) -> bool {
        match self {
            Self::Alone => true,
            Self::Create(addresses) => matches!(&addresses[..], [only] if own.is(only)),
            Self::Join(_) => false,
        }
    }

    /// Returns the server addresses configured by the application.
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
            raft: Config::new(NodeId(1)),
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

    /// Sets the address (`host:port`) on which the server listens for other servers and clients. Without it,
    /// they cannot reach this server.
    ///
    /// Without a [secret](Self::secret_file), only loopback addresses are allowed, such as `127.0.0.1:7000`.
    /// On Linux, such a server serves only its own user and root.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = Some(address.into());
        self
    }

    /// Sets the address that other servers and clients use to reach this server, if it differs from the
    /// [listen address](Self::listen). This is needed in many containers, and when listening on all
    /// interfaces (`0.0.0.0:7000`).
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Reads the cluster secret from a file. All servers share this secret, and nobody else may know it. See
    /// [`Secret`] for how to create cluster, admin and client secrets. The server reloads the file every
    /// second, so you can rotate the secret (`docs/guide/security.md`) without a restart.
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

    /// Authenticates servers and clients with TLS certificates instead of a secret. Server certificates need
    /// the DNS name [`Tls::SERVER`](crate::tcp::Tls::SERVER).
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::tcp::Tls) -> Self {
        self.settings.config.tcp.tls = Some(tls.for_servers());
        self
    }

    /// Allows a server without a secret to serve other machines, and other users of this one. **Anyone who can reach
    /// the address can then read and modify all data.** Use this only on an isolated network.
    pub fn insecure(mut self) -> Self {
        self.settings.config.tcp.insecure = true;
        self
    }

    /// Creates a cluster of the servers at these addresses. This server must be one of them, and all of them
    /// must be given the same list. They can be started at different times: `start` waits until all of them
    /// are running.
    ///
    /// If neither `cluster` nor [`join`](Self::join) is called, a new server creates a single-server cluster.
    /// To add other servers later, restart it with `join`.
    ///
    /// A server that already belongs to a cluster uses these addresses only to find members that have moved
    /// (`docs/guide/membership.md`). The list never adds or removes a member.
    pub fn cluster<A: Into<String>>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        self.settings.mode = BootstrapMode::Create(addresses.into_iter().map(Into::into).collect());
        self
    }

    /// Joins an existing cluster through the server at `member`. Call this repeatedly to list several
    /// members, at least one of which must be running. A DNS name with several IP addresses expands to all of
    /// them, and may include this server.
    ///
    /// The server joins as a learner. It votes in no group until it has restored the state of each of its groups
    /// and applied their logs up to a recent commit index. If a group has failed or lost quorum on the other
    /// servers, the join waits ten election timeouts and then continues without it. If a group fails only on this
    /// server, or the application does not start it here, the join is blocked.
    ///
    /// A server that already belongs to a cluster uses these addresses to find members that have moved, and
    /// reports an address at which another cluster responds (`docs/guide/membership.md`). It never leaves its
    /// cluster. All servers can use the same list, provided that one of them already has a cluster.
    pub fn join(mut self, member: impl Into<String>) -> Self {
        match &mut self.settings.mode {
            BootstrapMode::Join(members) => members.push(member.into()),
            BootstrapMode::Alone | BootstrapMode::Create(_) => {
                self.settings.mode = BootstrapMode::Join(vec![member.into()]);
            }
        }
        self
    }

    /// Joins as a permanent learner: a **read replica** that serves reads from its own copy of every group
    /// and does not vote. A learner never creates a cluster, so it needs [`join`](Self::join). With
    /// [`cluster`](Self::cluster), it joins the servers in that list.
    ///
    /// This only applies to the server's first start. After that, the cluster stores the server's role, which
    /// you can change with [`promote`](crate::Admin::promote) and [`demote`](crate::Admin::demote). A server
    /// that takes over from another one inherits its role.
    pub fn learner(mut self) -> Self {
        self.settings.is_learner = true;
        self
    }

    /// Sets this server's priority for becoming leader, for example to prefer a server near the clients. The
    /// priority may change between restarts. Default: 0.
    ///
    /// In every group, a healthy voter campaigns itself instead of voting for a server with a lower priority,
    /// unless that server has a newer log. A voter whose state machine has failed or is stuck, or whose disk is
    /// full, ranks below all others. One that cannot reach a majority gives way after an election timeout. For a
    /// leader, this requires `check_quorum`, which is on by default.
    ///
    /// A server that is elected anyway transfers leadership (thesis §3.10) to a higher-priority voter that is
    /// healthy, is connected to a majority, and lags by less than a second. A voter that was the previous leader
    /// or has just restarted, even gracefully, must first stay that way for 5 seconds. This delay doubles with
    /// each attempt, up to 320 seconds, and resets after half an hour in which no transfer to it was needed.
    ///
    /// A leader that is shutting down prefers a successor with a high priority. A leader that is slow, has a full
    /// disk or whose state machine fails chooses the voter that can serve soonest, regardless of priority.
    pub fn leader_priority(mut self, priority: u32) -> Self {
        self.settings.priority = priority;
        self
    }

    /// Lets this server replace a previous one at the same address. If this server's directory is new but the
    /// cluster already lists a server at its address, that server has lost its data. This server then joins
    /// under a new ID, and the old member is removed.
    ///
    /// The new server gets its data from the others, so a majority of the cluster's servers must be running
    /// with their data intact. If the old directory is corrupt beyond repair (`docs/guide/recovery.md`), move
    /// it aside first; do not delete it.
    pub fn take_over(mut self) -> Self {
        self.settings.takes_over = true;
        self
    }

    /// Sets how long [`start`](Self::start) waits for other servers. By default, it waits indefinitely.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = Some(timeout);
        self
    }

    /// Sets the server's logger; see [`logging`](crate::logging). By default, the server prints warnings and
    /// errors to stderr. With the `tracing` feature, it sends its messages to the `tracing` subscriber
    /// instead.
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

    /// Modifies the optional settings in [`ServerConfig`].
    pub fn configure(mut self, change: impl FnOnce(&mut ServerConfig)) -> Self {
        change(&mut self.settings.config);
        self
    }

    /// Starts the server. `state` is the initial state of a new cluster, and is ignored once the cluster exists.
    ///
    /// The servers that create a cluster must pass equal states, of at most 1 MiB when encoded. Otherwise they
    /// fail to start. For larger data, use an [`Import`](crate::Import). The state is stored like a snapshot, so
    /// a `#[serde(skip)]` field has its default value from the first run on.
    ///
    /// Returns once the server belongs to a cluster, which may not have a leader yet.
    ///
    /// # Errors
    /// [`ServerError`], whose message suggests a remedy.
    pub fn start(mut self, state: R) -> Result<Server<R>, ServerError> {
        self.settings.logger = logging::counting_drops(self.settings.logger, &self.settings.dropped_lines);
        let started = self.assemble(state);
        logging::flush();
        started
    }

    fn assemble(self, state: R) -> Result<Server<R>, ServerError> {
        #[cfg(feature = "dashboard")]
        let browsers = self.settings.listen_for_browsers()?;
        let starting = self.settings.enter_cluster(&state)?;
        #[cfg(feature = "dashboard")]
        let logger = starting.settings.logger.clone();
        let server = starting.start(state)?;
        #[cfg(feature = "dashboard")]
        server.serve_dashboard(browsers, logger)?;
        Ok(server)
    }
}
