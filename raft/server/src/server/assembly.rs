//! Builds and starts a server's components once it belongs to a cluster.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use slog::warn;

use super::{Server, builder::Settings, shutdown::Threads};
use crate::{
    client::LocalGroup,
    cluster::{monitoring::EventLog, repair::Repairer},
    consensus::{Envelope, NodeId, SnapshotStatus},
    data_dir::{DataDir, Skips},
    env::{net::resolve, sync::Mutex, thread},
    error::ServerError,
    group::{GroupId, MAIN_NAME},
    health::Conditions,
    log::internals::{LogRepair as _, OnCorruption, open_log},
    metadata::{MemberInfo, OptionalAddress},
    node::{Host, internals::HostExt as _, typed::internals::SharedVerifier},
    replica::{
        Digests, Failures, GroupConfig, MetadataCache, Replica, ReplicaFactory, ReplicaSlot, Replicas,
        Resources, Runtime, Stores, Versions, read_threads,
    },
    rpc::{AdmissionControl, RpcServer, RpcService},
    services::{MetadataStore, Peers, Services},
    state::State,
    tcp::{Identity, TcpError, TcpTransport, internals::TransportExt as _},
    transport::Inbox,
    util::{latch::LatchGuard, resource_errors::is_exhausted},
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

/// The components that are built before any replica starts.
pub(super) struct Components {
    pub(super) metadata: Arc<MetadataCache>,
    pub(super) runtime: Arc<Runtime>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) peers: Arc<Peers>,
    pub(super) conditions: Conditions,
}

impl StartingServer {
    /// Starts the server. `state` is the argument of `start`.
    pub(super) fn start<R: State>(mut self, state: R) -> Result<Server<R>, ServerError> {
        let config = Arc::new(self.main_config());
        let slot = Arc::new(ReplicaSlot::new(GroupId::MAIN, MAIN_NAME, Arc::clone(&config), state));
        let (components, mut threads) = self.open(&slot)?;
        let Components { runtime, replicas, peers, conditions, .. } = &components;

        // Start the RPC server before any group, because other servers may need this server's log for their
        // repairs.
        let (service, control) = self.start_rpc(&components, &mut threads).map_err(ServerError::Thread)?;

        let names = Arc::clone(&components.metadata);
        let mut repairer = Repairer::new(conditions.clone(), Box::new(move |group| names.describe(group)));
        // Start the main group first, so that an application that is too old or cannot open its state machine
        // never participates in the cluster.
        self.start_group(&components, GroupId::MAIN, &mut repairer)?;
        let replica = self.start_group(&components, GroupId::METADATA, &mut repairer)?;
        // Apply the local metadata first, so that the server knows its groups and peers as soon as it has
        // started.
        let _applied = replica.local_barrier().wait(Duration::from_secs(1));
        let services = Services {
            metadata: Arc::new(MetadataStore::new(Arc::clone(&components.metadata), replica)),
            replicas: Arc::clone(replicas),
            runtime: Arc::clone(runtime),
            peers: Arc::clone(peers),
            stores: replicas.factory.stores.clone(),
            conditions: conditions.clone(),
            config,
        };

        let repair_metrics = Arc::clone(&repairer.metrics);
        let dispatcher =
            self.start_controllers(&services, repairer, &mut threads).map_err(ServerError::Thread)?;
        service.dispatcher.get_or_init(|| Arc::clone(&dispatcher));
        let metrics = dispatcher.reporter.new_metrics();
        metrics.add(repair_metrics);
        metrics.add(control);
        if let Some(transport) = &peers.transport {
            metrics.add(transport.metrics());
        }
        Ok(Server {
            main: LocalGroup::new(slot, &peers.pool),
            metadata: services.metadata,
            pool: Arc::clone(&peers.pool),
            replicas: services.replicas,
            config: services.config,
            reporter: Arc::clone(&dispatcher.reporter),
            dispatcher,
            metrics,
            logger: conditions.logger().clone(),
            threads: Arc::new(Mutex::new(threads)),
        })
    }

    /// Starts serving requests, unless the server does not listen.
    fn start_rpc(
        &self,
        Components { metadata, runtime, replicas, peers, conditions, .. }: &Components,
        threads: &mut Threads,
    ) -> io::Result<(Arc<RpcService>, Arc<AdmissionControl>)> {
        let config = &self.settings.config;
        let max_bytes = config.tcp.max_message_bytes;
        let service =
            Arc::new(RpcService::new(metadata, replicas, runtime, conditions, &peers.pool, max_bytes));
        let control = AdmissionControl::new(
            config.max_client_bytes,
            config.max_client_commands,
            config.node.max_pending_requests,
        );
        if let Some(transport) = &peers.transport {
            let clients =
                config.max_clients.unwrap_or_else(|| transport.free_descriptors().clamp(16, CLIENTS_MAX));
            let rpc = RpcServer::start(
                Arc::clone(&service) as _,
                Arc::clone(&control),
                clients,
                max_bytes,
                conditions,
            )?;
            let rpc = threads.rpc.insert(Arc::new(rpc));
            transport.accept_clients(Arc::clone(rpc) as _);
        }
        Ok((service, control))
    }

    fn main_config(&self) -> GroupConfig {
        GroupConfig { raft: self.settings.config.raft.clone(), node: self.settings.config.node.clone() }
    }

    /// Sets up the resources shared by all replicas: the log, the transport and the threads.
    fn open(&mut self, main: &Arc<ReplicaSlot>) -> Result<(Components, Threads), ServerError> {
        let conditions = Conditions::new(self.settings.logger.clone());
        let path = self.directory.join("log");
        let options = self.settings.config.disk.clone();
        let log = open_log(&path, options, OnCorruption::Repair, conditions.clone())?;
        self.directory.check_log(log.incarnation())?;
        let config = &mut self.settings.config;
        config.tcp.address = self.address.0.clone();
        config.tcp.overrides.election_timeout = config.node.tick.saturating_mul(config.raft.election_ticks);
        let transport =
            self.settings.listen.as_ref().map(|listen| self.listen(listen, &conditions)).transpose()?;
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
        let runtime = Arc::new(Runtime::new(Resources {
            log,
            host,
            in_use: Arc::new(in_use),
            _verifier: SharedVerifier::default(),
        }));
        let peers = Arc::new(Peers::new(&metadata, transport.clone(), config.tcp.clone()));
        let factory = ReplicaFactory {
            metadata: Arc::clone(&metadata),
            runtime: Arc::clone(&runtime),
            stores: self.open_stores()?,
            states: self.directory.states(),
            transport,
            session_limits: config.session_limits,
            conditions: conditions.clone(),
        };
        factory.register(main);
        let replicas = Arc::new(Replicas::new(Arc::clone(main), factory));
        let threads = Threads::new(&replicas, &peers, released, &self.directory);
        Ok((Components { metadata, runtime, replicas, peers, conditions }, threads))
    }

    fn open_stores(&self) -> Result<Stores, ServerError> {
        let Self { directory, settings, info, .. } = self;
        let skips = Arc::new(Skips::open(directory.shared_files(), directory.join("skips"))?);
        skips.repair(&settings.logger);
        let failures = Arc::new(Failures::open(directory, &skips, &settings.logger)?);
        // The main replica starts before the metadata is up to date, so it needs the skips from the join.
        skips.learn(GroupId::MAIN, 0, &info.skipped);
        Ok(Stores {
            versions: Arc::new(Versions::default()),
            digests: Digests::new(settings.config.verify_interval),
            failures,
            skips,
            read_threads: read_threads(),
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
        let GroupConfig { raft, mut node } = self.main_config();
        let [heartbeat, election] =
            [raft.heartbeat_ticks, raft.election_ticks].map(|ticks| node.tick.saturating_mul(ticks));
        // Leave the other CPUs to the log writer, the appliers, the connections and the application.
        let loops = thread::available_parallelism().map_or(1, usize::from).div_ceil(4);
        node.overrides.is_managed = true;
        Host::named("quorate", loops, &node.overrides)?.with_quiescence(transport, heartbeat, election)
    }

    /// Starts a group, repairing it first if necessary.
    fn start_group(
        &self,
        components: &Components,
        group: GroupId,
        repairer: &mut Repairer,
    ) -> Result<Arc<Replica>, ServerError> {
        let Components { replicas, runtime, .. } = components;
        loop {
            self.repair(components, group, repairer)?;
            replicas.reconcile(group)?;
            let is_corrupt = || runtime.log().is_some_and(|log| log.is_corrupt(group));
            if replicas.get(group).is_some() || !is_corrupt() {
                return replicas.get(group).ok_or(ServerError::Removed);
            }
        }
    }
}

/// Drops incoming messages for the metadata group's node until that node starts.
struct Discard;

impl Inbox for Discard {
    fn deliver(&self, _envelope: Envelope) {}

    fn report_unreachable(&self, _node: NodeId) {}

    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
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
