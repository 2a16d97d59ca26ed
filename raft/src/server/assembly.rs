//! Starts and stops the parts of a server that belongs to a cluster.

use std::{io, sync::Arc, time::Duration};

use slog::warn;

use super::{Server, builder::Settings, repair::Discard};
use crate::{
    client::{ClusterPin, ConnectionPool, Group},
    cluster::{ClusterAgent, EventLog, Workers},
    data_dir::DataDir,
    env::{
        self,
        sync::{Mutex, RwLock},
    },
    error::ServerError,
    group::{GroupId, MAIN_NAME, describe_group},
    health::Conditions,
    log::{DiskLog, internals::OnDamage},
    logging,
    metadata::MemberInfo,
    node::{Component, Host, StopReason, internals::Completion},
    repair::{Repairer, Scrubber},
    replica::{
        Digests, Failures, GroupConfig, MetadataCache, NodeResources, Replica, ReplicaSlot, ServerContext,
        read_threads,
    },
    rpc::{AdmissionControl, RpcServer, RpcService},
    transport::tcp::{Identity, TcpError, TcpTransport},
    typed::{State, StateDirs},
    util::{latch::Latch, resource_errors::is_exhausted},
};

/// The default for the maximum number of clients, if the process may open enough files.
const CLIENTS_MAX: usize = 16_384;

/// How long a server that stops waits for each thread of the watchdog, and for the other threads that use the disk.
const WATCHDOG_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const DISK_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that belongs to a cluster, but is not running yet.
pub(super) struct StartingServer {
    pub(super) settings: Settings,
    pub(super) directory: DataDir,
    pub(super) info: MemberInfo,
    /// The address of the server.
    pub(super) address: String,
    /// The events that the logger keeps.
    pub(super) events: EventLog,
}

/// The threads that must be stopped with the server.
pub(super) struct Threads {
    #[cfg(feature = "dashboard")]
    pub(super) dashboard: Option<crate::dashboard::Dashboard>,
    cluster: Arc<ClusterAgent>,

    rpc: Option<Arc<RpcServer>>,
    reconciler: Option<(Completion<()>, Latch)>,
    repairs: Workers,
    watchdog: Workers,
}

impl Threads {
    /// Stops all parts in the right order.
    pub(super) fn stop(&mut self) -> Result<(), StopReason> {
        #[cfg(feature = "dashboard")]
        drop(self.dashboard.take());

        self.watchdog.stop(WATCHDOG_STOP_TIMEOUT);
        let (running, reconciler) = self.reconciler.take().unzip();
        drop(running);
        let stopped = self.cluster.stop_replicas();
        self.rpc.take().iter().for_each(|rpc| rpc.flush());
        // It hangs if the disk does, and then it keeps the directory locked.
        let has_ended = reconciler.is_none_or(|ended| ended.wait(DISK_STOP_TIMEOUT));
        // The transport and the service refer to each other, so dropping them is not enough.
        self.cluster.context.transport.iter().for_each(TcpTransport::stop);
        self.cluster.pool.close();
        self.cluster.await_restarts();
        self.repairs.stop(DISK_STOP_TIMEOUT);
        logging::flush();
        stopped.and(if has_ended { Ok(()) } else { Err(StopReason::Hung(Component::Storage)) })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A caller that needs the reason calls `stop`.
        let _stopped = self.stop();
    }
}

/// Releases the port and the log if the start fails, or if code of the user panics in it. The transport and the service refer to each
/// other, so dropping them is not enough.
struct UnfinishedStart<'a>(Option<&'a ServerContext>);

impl Drop for UnfinishedStart<'_> {
    fn drop(&mut self) {
        let Some(context) = self.0 else { return };
        context.transport.iter().for_each(TcpTransport::stop);
        *context.resources.write() = None;
    }
}

impl StartingServer {
    /// Starts the server. `state` is the initial state of the main group.
    pub(super) fn start<R: State>(mut self, state: R) -> Result<Server<R>, ServerError> {
        let context = Arc::new(self.open_context()?);
        let slot = Arc::new(ReplicaSlot::new(&context, GroupId::MAIN, MAIN_NAME, self.main_config(), state));
        let mut unfinished = UnfinishedStart(Some(&context));
        let threads = self.run(&context, &slot)?;
        unfinished.0 = None;
        let cluster = Arc::clone(&threads.cluster);
        let main = Group::local(slot, &cluster.pool);
        Ok(Server { main, cluster, threads: Arc::new(Mutex::new(threads)) })
    }

    fn main_config(&self) -> GroupConfig {
        GroupConfig { raft: self.settings.config.raft.clone(), node: self.settings.config.node.clone() }
    }

    /// Opens what all replicas share: the log, the network and the threads.
    fn open_context(&mut self) -> Result<ServerContext, ServerError> {
        let logger = self.settings.logger.clone();
        let conditions = Conditions::new(logger.clone());
        let (path, options) = (self.directory.join("log"), self.settings.config.disk.clone());
        let log = DiskLog::open_with(&path, options, OnDamage::Repair, conditions.clone())?;
        self.directory.check_log(log.incarnation())?;
        self.settings.config.tcp.address = Some(self.address.clone()).filter(|address| !address.is_empty());
        let transport =
            self.settings.listen.as_ref().map(|listen| self.listen(listen, &conditions)).transpose()?;
        if let Some(transport) = transport.as_ref().filter(|_| self.address.ends_with(":0")) {
            self.address = transport.local_address().to_string();
        }
        let peers = transport.clone().map(|transport| Arc::new(transport) as _);
        let metadata = Arc::new(MetadataCache::new(&self.info, &self.address, peers));

        let host = self.host(transport.as_ref()).map_err(ServerError::Thread)?;
        let failures = Arc::new(Failures::open(&self.directory, &logger)?);
        failures.skips.learn(GroupId::MAIN, 0, &self.info.skipped);
        Ok(ServerContext {
            server: self.info.node(),
            initial_members: self.info.initial_members.clone(),
            metadata,
            versions: Arc::default(),
            resources: RwLock::new(Some(NodeResources { log, host })),
            transport,
            states: StateDirs::new(self.directory.shared_files(), self.directory.join("states")),
            read_threads: read_threads(),
            digests: Digests::new(self.settings.config.verify_interval),
            failures,
            dropped_lines: Arc::clone(&self.settings.dropped_lines),
            seed: env::random_u64(),
            conditions,
            logger,
        })
    }

    /// Listens for the other servers. If the file `incarnations` is damaged or in a bad block, begins a new one.
    ///
    /// The server can do without this file. It shows whether another server has lost its data, but such a server never
    /// comes back with its old node id, because it has lost that too: both are in its file `identity`.
    fn listen(&self, address: &str, conditions: &Conditions) -> Result<TcpTransport, ServerError> {
        let (cluster, node) = (self.info.cluster(), self.info.node());
        let identity = Identity { cluster, node, incarnation: self.directory.identity().dir_id };
        let bind =
            || TcpTransport::bind_with(address, identity, self.settings.config.tcp.clone(), conditions);
        let bound = match bind() {
            Err(TcpError::Incarnations { path, source })
                if !is_exhausted(&source) && source.kind() != io::ErrorKind::PermissionDenied =>
            {
                warn!(
                    conditions.logger(),
                    "{} is damaged, so this server begins a new one: check the disk and the memory of this machine",
                    path.display()
                );
                self.directory
                    .shared_files()
                    .remove(&path)
                    .map_err(|source| ServerError::Directory { path, source })?;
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
        // The other processors are for the writer, the appliers, the connections and the program itself.
        let loops = env::thread::available_parallelism().map_or(1, usize::from).div_ceil(4);
        Host::named("quorate", loops, &node.overrides)?.with_quiescence(transport, heartbeat, election)
    }

    /// Starts the group in `slot`, after it has repaired it if necessary.
    fn start_group(
        &self,
        context: &ServerContext,
        pool: &ConnectionPool,
        slot: &ReplicaSlot,
        repairer: &mut Repairer,
    ) -> Result<Arc<Replica>, ServerError> {
        loop {
            self.repair(context, pool, slot.group, repairer)?;
            slot.reconcile()?;
            let is_damaged = || context.log().is_some_and(|log| log.is_damaged(slot.group));
            if slot.replica().is_some() || !is_damaged() {
                return slot.replica().ok_or(ServerError::Removed);
            }
        }
    }

    /// Starts the metadata, the main group in `slot`, and the threads beside them.
    fn run(self, context: &Arc<ServerContext>, slot: &Arc<ReplicaSlot>) -> Result<Threads, ServerError> {
        let (config, pool) = (&self.settings.config, self.pool(context));
        let service = Arc::new(RpcService::new(context, &pool, config.tcp.max_message_bytes));
        let control = AdmissionControl::new(
            config.max_client_bytes,
            config.max_client_commands,
            config.node.max_pending_requests,
        );
        let rpc = context.transport.as_ref().map(|transport| {
            let free = || transport.free_descriptors().clamp(16, CLIENTS_MAX);
            let (clients, bytes) = (config.max_clients.unwrap_or_else(free), config.tcp.max_message_bytes);
            let rpc = RpcServer::start(
                Arc::clone(&service) as _,
                Arc::clone(&control),
                clients,
                bytes,
                &context.conditions,
            );
            rpc.map(Arc::new).inspect(|rpc| transport.accept_clients(Arc::clone(rpc) as _))
        });
        let rpc = rpc.transpose().map_err(ServerError::Thread)?;

        let names = Arc::clone(&context.metadata);
        let describe = move |group| describe_group(&names.read().name_of(group));
        let mut repairer = Repairer::new(context.conditions.clone(), Box::new(describe));
        let metadata = Arc::new(ReplicaSlot::of_metadata(context, &self.main_config()));
        // The main group comes first, so that a program that is too old or cannot open its state takes no part in the cluster.
        self.start_group(context, &pool, slot, &mut repairer)?;
        let metadata_replica = self.start_group(context, &pool, &metadata, &mut repairer)?;
        // So the server knows its groups and the other servers as soon as it has started.
        let _applied = metadata_replica.local_barrier().wait(Duration::from_secs(1));
        let (slots, group_config) = ([metadata, Arc::clone(slot)], self.main_config());
        let cluster =
            ClusterAgent::new(Arc::clone(context), slots, metadata_replica, pool, group_config, self.events);
        cluster.metrics.add(Arc::clone(&repairer.metrics));
        cluster.metrics.add(control);
        context.transport.iter().for_each(|transport| cluster.metrics.add(transport.metrics()));
        service.cluster.get_or_init(|| Arc::clone(&cluster));

        let mut threads = Threads {
            #[cfg(feature = "dashboard")]
            dashboard: None,
            cluster: Arc::clone(&cluster),
            rpc,
            reconciler: None,
            repairs: Workers::default(),
            watchdog: Workers::default(),
        };
        cluster.start_watchdog(&mut threads.watchdog, &self.directory).map_err(ServerError::Thread)?;
        let seeds = self.settings.mode.addresses().to_vec();
        let scrubber = Scrubber::new(config.scrub_interval, config.scrub_bytes_per_second);
        let repairs = cluster.start_repairs(&mut threads.repairs, repairer, scrubber, seeds.clone());
        repairs.map_err(ServerError::Thread)?;
        let reconciler = cluster.start_reconciler(self.directory, self.address, seeds, config.join_timeout);
        threads.reconciler = Some(reconciler.map_err(ServerError::Thread)?);
        Ok(threads)
    }

    /// Returns the connections of this server to the others, whose addresses it always takes from the latest metadata.
    fn pool(&self, context: &ServerContext) -> Arc<ConnectionPool> {
        let (metadata, own) = (Arc::clone(&context.metadata), context.server);
        let others = move || {
            let addresses = metadata.latest_addresses().into_iter();
            addresses.filter(|(node, _)| *node != own).map(|(_, address)| address).collect()
        };
        let pin = ClusterPin::of_server(Some(self.info.cluster()));
        ConnectionPool::new(self.settings.config.tcp.clone(), pin, others)
    }
}

/// Tells the error in the terms of a server's builder.
pub(super) fn listen_error(address: &str, error: TcpError) -> ServerError {
    if let TcpError::Listen(source) = error {
        return ServerError::Listen { address: address.to_owned(), source };
    }
    if let TcpError::Unprotected(_) = error {
        return ServerError::Config(format!(
            "other machines can reach {address}, and could pose as servers: give all servers the same secret with \
             `secret_file`, or use `tls`. If only your own programs can reach this network, call `insecure`"
        ));
    }
    error.into()
}
