//! Starts and stops a server's components once it belongs to a cluster.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use slog::{o, warn};

use super::{
    Server,
    builder::{ServerConfig, Settings},
    repair::Discard,
    shutdown::Threads,
};
use crate::{
    client::{ConnectionPool, LocalGroup},
    cluster::{
        Backups, Discovery, EventLog, Lifecycle, MembershipController, MetadataStore, Operations, Peers,
        PlacementController, PriorityController, Rebuilder, Registrar, Repairs, Reporter, RivalDetector,
        Skipper, Upgrader, Verifier, Watchdog, Workers, reconciler,
    },
    data_dir::DataDir,
    env::{net::resolve, sync::Mutex, thread},
    error::ServerError,
    group::{GroupId, MAIN_NAME},
    health::Conditions,
    log::{internals::LogRepair as _, internals::OnCorruption, internals::open_log},
    metadata::{MemberInfo, OptionalAddress},
    node::{Host, internals::HostExt as _},
    repair::{Repairer, Scrubber},
    replica::{GroupConfig, MetadataCache, Replica, ReplicaSlot, Replicas, Runtime},
    rpc::{AdmissionControl, Dispatcher, RpcServer, RpcService},
    state::State,
    tcp::{Identity, TcpError, TcpTransport, internals::TransportExt as _},
    util::{latch::LatchGuard, oneshot, resource_errors::is_exhausted},
};

/// Default client limit, if the file descriptor limit is high enough.
const CLIENTS_MAX: usize = 16_384;

/// A server that belongs to a cluster, but is not running yet.
pub(super) struct StartingServer {
    pub(super) settings: Settings,
    pub(super) directory: DataDir,
    pub(super) info: MemberInfo,
    pub(super) address: OptionalAddress,
    /// Recent events recorded by the logger.
    pub(super) events: EventLog,
}

impl StartingServer {
    /// Starts the server. `state` is the argument of `start`.
    pub(super) fn start<R: State>(mut self, state: R) -> Result<Server<R>, ServerError> {
        let conditions = Conditions::new(self.settings.logger.clone());
        let slot = Arc::new(ReplicaSlot::new(GroupId::MAIN, MAIN_NAME, Arc::new(self.main_config()), state));
        let mut threads = self.open(Arc::clone(&slot), &conditions)?;
        let replicas = Arc::clone(&threads.replicas);
        let pool = Arc::clone(&threads.peers.pool);

        // Start the RPC server before any group, because other servers may need this server's log for their
        // repairs.
        let config = &self.settings.config;
        let max_bytes = config.tcp.max_message_bytes;
        let service = Arc::new(RpcService::new(&replicas, &conditions, &pool, max_bytes));
        let control = AdmissionControl::new(
            config.max_client_bytes,
            config.max_client_commands,
            config.node.max_pending_requests,
        );
        if let Some(transport) = &threads.peers.transport {
            let clients =
                config.max_clients.unwrap_or_else(|| transport.free_descriptors().clamp(16, CLIENTS_MAX));
            let rpc = RpcServer::start(
                Arc::clone(&service) as _,
                Arc::clone(&control),
                clients,
                max_bytes,
                &conditions,
            );
            let rpc = threads.rpc.insert(Arc::new(rpc.map_err(ServerError::Thread)?));
            transport.accept_clients(Arc::clone(rpc) as _);
        }

        let names = Arc::clone(&replicas.metadata);
        let mut repairer = Repairer::new(conditions.clone(), Box::new(move |group| names.describe(group)));
        // Start the main group first, so that an application that is too old or cannot open its state machine
        // never participates in the cluster.
        self.start_group(&replicas, &pool, GroupId::MAIN, &mut repairer)?;
        let replica = self.start_group(&replicas, &pool, GroupId::METADATA, &mut repairer)?;
        // Apply the local metadata first, so that the server knows its groups and peers as soon as it has
        // started.
        let _applied = replica.local_barrier().wait(Duration::from_secs(1));
        let metadata = Arc::new(MetadataStore::new(Arc::clone(&replicas.metadata), replica));

        let repair_metrics = Arc::clone(&repairer.metrics);
        let dispatcher = self
            .start_controllers(&mut threads, &metadata, repairer, &conditions)
            .map_err(ServerError::Thread)?;
        service.dispatcher.get_or_init(|| Arc::clone(&dispatcher));
        let reporter = Arc::clone(&dispatcher.reporter);
        let metrics = reporter.new_metrics();
        metrics.add(repair_metrics);
        metrics.add(control);
        if let Some(transport) = &threads.peers.transport {
            metrics.add(transport.metrics());
        }
        let main = LocalGroup::new(slot, &pool);
        let threads = Arc::new(Mutex::new(threads));
        let logger = conditions.logger().clone();
        Ok(Server { main, metadata, replicas, pool, reporter, dispatcher, metrics, logger, threads })
    }

    /// Builds all controllers, and starts their threads and loops.
    fn start_controllers(
        self,
        threads: &mut Threads,
        metadata: &Arc<MetadataStore>,
        repairer: Repairer,
        conditions: &Conditions,
    ) -> io::Result<Arc<Dispatcher>> {
        let Self { settings, directory, address, events, .. } = self;
        let Settings { config, mode, dropped_lines, .. } = settings;
        let Threads { replicas, peers, .. } = threads;
        let named = &with_server_id(conditions, metadata);
        let verifier = Arc::new(Verifier::new(metadata, replicas, peers));
        let watchdog =
            Arc::new(Watchdog::new(metadata, replicas, peers, &verifier, conditions, dropped_lines));
        let reporter =
            Arc::new(Reporter::new(metadata, replicas, peers, &watchdog, &verifier, named, events));
        let creates_alone = mode.creates_alone(&address);
        let dispatcher =
            build_dispatcher(metadata, replicas, peers, &verifier, &reporter, conditions, creates_alone);

        let observer = Arc::clone(&reporter);
        watchdog.start(&mut threads.watchdog, &directory, move || observer.refresh_status())?;
        Repairs::new(metadata, replicas, peers, conditions, repairer, mode.addresses().to_vec())
            .start(&mut threads.repairs, scrubber(&config))?;

        let skipper = Arc::clone(&dispatcher.skipper);
        let registrar = Arc::clone(&dispatcher.registrar);
        let placement = PlacementController::new(metadata, replicas, &verifier, conditions);
        let membership = MembershipController::new(metadata, replicas, peers, named);
        let upgrader = Upgrader::new(metadata, replicas, peers, named);
        let discovery = Discovery::new(metadata, peers);
        let rivals = RivalDetector::new(metadata, peers, conditions, creates_alone);
        let priorities =
            threads.priorities.insert(PriorityController::new(metadata, replicas, peers)).clone();
        let dir_id = directory.identity().dir_id;
        let mut lifecycle = Lifecycle::new(metadata, replicas, peers, conditions, directory);
        let in_use = replicas.use_directory();
        let (running, stopped) = oneshot::channel();
        threads.reconciler = Some(running);
        thread::spawn("quorate-reconciler", move || {
            let ticker = reconciler::Ticker::default();
            let loops: Vec<reconciler::Loop<'_>> = vec![
                Box::pin(placement.run(&ticker)),
                Box::pin(registrar.run(&ticker, &address, dir_id)),
                Box::pin(reconciler::once(reporter.log_readiness(&ticker))),
                Box::pin(skipper.restart_unblocked(&ticker)),
                Box::pin(skipper.unblock_halted(&ticker)),
                Box::pin(membership.watch_joins(&ticker, config.join_timeout)),
                Box::pin(membership.run(&ticker)),
                Box::pin(upgrader.report_program(&ticker)),
                Box::pin(priorities.run()),
                Box::pin(upgrader.run(&ticker)),
                Box::pin(verifier.compare_fresh(&ticker)),
                Box::pin(verifier.run(&ticker)),
                Box::pin(rivals.run(mode.addresses())),
                Box::pin(lifecycle.run(&ticker, discovery.run(&ticker, &address, mode.addresses()))),
                Box::pin(async {
                    stopped.await;
                }),
            ];
            reconciler::run(&ticker, loops);
            // Drop the controllers before `in_use`, which shutdown waits for, so that no application-owned
            // value outlives shutdown.
            drop((placement, reporter, skipper, membership, upgrader, verifier, lifecycle, in_use));
        })?;
        Ok(dispatcher)
    }

    fn main_config(&self) -> GroupConfig {
        GroupConfig { raft: self.settings.config.raft.clone(), node: self.settings.config.node.clone() }
    }

    /// Sets up the resources shared by all replicas: the log, the transport and the threads.
    fn open(&mut self, main: Arc<ReplicaSlot>, conditions: &Conditions) -> Result<Threads, ServerError> {
        let path = self.directory.join("log");
        let options = self.settings.config.disk.clone();
        let log = open_log(&path, options, OnCorruption::Repair, conditions.clone())?;
        self.directory.check_log(log.incarnation())?;
        self.settings.config.tcp.address = self.address.0.clone();
        let transport =
            self.settings.listen.as_ref().map(|listen| self.listen(listen, conditions)).transpose()?;
        if let Some(transport) = &transport
            && self.address.get().is_some_and(|address| address.ends_with(":0"))
        {
            self.address = transport.local_address().to_string().into();
        }
        let peers = transport.clone().map(|transport| Arc::new(transport) as _);
        let metadata = Arc::new(MetadataCache::new(&self.info, &self.address, self.settings.priority, peers));

        let host = self.host(transport.as_ref()).map_err(ServerError::Thread)?;
        let (in_use, released) = LatchGuard::new();
        let config = &self.settings.config;
        let runtime = Runtime { log, host, session_limits: config.session_limits, in_use: Arc::new(in_use) };
        let peers = Arc::new(Peers::new(&metadata, transport.clone(), config.tcp.clone()));
        let replicas = Replicas::new(
            main,
            &metadata,
            runtime,
            transport,
            &self.directory,
            config.verify_interval,
            conditions,
        )?;
        replicas.skips().learn(GroupId::MAIN, 0, &self.info.skipped);
        Ok(Threads {
            #[cfg(feature = "dashboard")]
            dashboard: None,
            replicas: Arc::new(replicas),
            peers,
            rpc: None,
            priorities: None,
            reconciler: None,
            released: Some(released),
            repairs: Workers::default(),
            watchdog: Workers::default(),
            stopped: None,
        })
    }

    /// Listens for other servers. Recreates the `incarnations` file if it is corrupt or on a bad block.
    ///
    /// Losing the `incarnations` file is safe. The file detects peers that lost their data, but such a peer
    /// never returns with its old node ID: the ID and the incarnation are both in the peer's `identity` file,
    /// so they are lost together.
    fn listen(&self, address: &str, conditions: &Conditions) -> Result<TcpTransport, ServerError> {
        let cluster = self.info.cluster();
        let node = self.info.node.node_id();
        let identity = Identity { cluster, node, incarnation: self.directory.identity().dir_id };
        let resolved = resolve_listen_address(address)?;
        let bind = || {
            TcpTransport::bind_with(
                &resolved[..],
                Some(identity),
                self.settings.config.tcp.clone(),
                conditions,
            )
        };
        let bound = match bind() {
            Err(TcpError::Incarnations { path, cause })
                if !is_exhausted(&cause) && cause.kind() != io::ErrorKind::PermissionDenied =>
            {
                warn!(
                    conditions.logger(),
                    "{} is corrupt and will be recreated; check this machine's disk and memory",
                    path.display()
                );
                self.directory
                    .shared_files()
                    .remove(&path)
                    .map_err(|cause| ServerError::Directory { path, cause })?;
                bind()
            }
            bound => bound,
        };
        bound.inspect(|transport| transport.attach(Discard)).map_err(|error| listen_error(address, error))
    }

    /// Returns the host that runs the nodes of this server. The nodes of named groups can quiesce.
    fn host(&self, transport: Option<&TcpTransport>) -> io::Result<Host> {
        let GroupConfig { raft, node } = self.main_config();
        let [heartbeat, election] =
            [raft.heartbeat_ticks, raft.election_ticks].map(|ticks| node.tick.saturating_mul(ticks));
        // Leave the other CPUs to the log writer, the appliers, the connections and the application.
        let loops = thread::available_parallelism().map_or(1, usize::from).div_ceil(4);
        Host::named("quorate", loops, &node.overrides)?.with_quiescence(transport, heartbeat, election)
    }

    /// Starts a group, repairing it first if necessary.
    fn start_group(
        &self,
        replicas: &Replicas,
        pool: &ConnectionPool,
        group: GroupId,
        repairer: &mut Repairer,
    ) -> Result<Arc<Replica>, ServerError> {
        loop {
            self.repair(replicas, pool, group, repairer)?;
            replicas.reconcile(group)?;
            let is_corrupt = || replicas.log().is_some_and(|log| log.is_corrupt(group));
            if replicas.get(group).is_some() || !is_corrupt() {
                return replicas.get(group).ok_or(ServerError::Removed);
            }
        }
    }
}

/// Builds the RPC dispatcher with its request handlers, and routes this server's own requests to it.
fn build_dispatcher(
    metadata: &Arc<MetadataStore>,
    replicas: &Arc<Replicas>,
    peers: &Arc<Peers>,
    verifier: &Arc<Verifier>,
    reporter: &Arc<Reporter>,
    conditions: &Conditions,
    creates_alone: bool,
) -> Arc<Dispatcher> {
    let named = &with_server_id(conditions, metadata);
    let skipper = Arc::new(Skipper::new(metadata, replicas, peers));
    let registrar = Arc::new(Registrar::new(metadata, peers, named, creates_alone));
    let rebuilder = Rebuilder::new(metadata, replicas, peers, verifier, conditions);
    let dispatcher = Arc::new(Dispatcher {
        metadata: Arc::clone(metadata),
        replicas: Arc::clone(replicas),
        reporter: Arc::clone(reporter),
        verifier: Arc::clone(verifier),
        registrar,
        skipper: Arc::clone(&skipper),
        operations: Arc::new(Operations::new(metadata, replicas, peers, &skipper, rebuilder, named)),
        backups: Backups::new(metadata, replicas, peers),
    });
    peers.set_local(Arc::downgrade(&dispatcher) as _);
    dispatcher
}

/// Returns a handle to `conditions` that adds this server's ID to each log line.
fn with_server_id(conditions: &Conditions, metadata: &MetadataStore) -> Conditions {
    conditions.with_logger(conditions.logger().new(o!("node" => metadata.server.to_string())))
}

fn scrubber(config: &ServerConfig) -> Scrubber {
    Scrubber::new(config.scrub_interval, config.scrub_bytes_per_second)
}

pub(super) fn resolve_listen_address(address: &str) -> Result<Vec<SocketAddr>, ServerError> {
    resolve(address).map_err(|cause| ServerError::Listen { address: address.to_owned(), cause })
}

/// Converts a transport error into one that refers to the server builder's settings.
pub(super) fn listen_error(address: &str, error: TcpError) -> ServerError {
    if let TcpError::Listen(cause) = error {
        return ServerError::Listen { address: address.to_owned(), cause };
    }
    if let TcpError::Unprotected(_) = error {
        let reason = format!(
            "other machines can reach {address} and could impersonate servers; give all servers the same \
             secret with `secret_file` (see docs/guide/security.md for `tls` and `insecure`)"
        );
        return ServerError::InvalidSetting { setting: "secret_file", reason };
    }
    error.into()
}
