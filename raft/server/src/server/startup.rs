//! Starts a server. If its directory is new, the server first creates or joins a cluster.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use slog::{info, warn};

use super::{
    assembly::{StartingServer, listen_error, resolve_listen_address},
    builder::{BootstrapMode, Settings},
    start_argument,
};
use crate::{
    cluster::{
        bootstrap::{Join, JoinService, Rival, find_rival},
        monitoring::EventLog,
    },
    connection::{ClusterPin, ConnectionPool},
    data_dir::{DataDir, Stage},
    env::{net::resolve, random_u64, sync::Mutex},
    error::ServerError,
    health::Conditions,
    metadata::{MemberInfo, NewMember, Nonce, OptionalAddress},
    rpc::{AdmissionControl, RpcServer, Service},
    state::{InitialState, StartArgument},
    task::block_on,
    tcp::{TcpTransport, internals::TransportExt as _},
    util::{invalid_address, is_address},
};

/// The maximum number of connections to a server that has no cluster yet.
const CONNECTIONS_MAX: usize = 64;

const NO_ADDRESS: &str = "the server has no address for its peers to connect to; set one with `listen`";

impl Settings {
    /// Runs startup up to the point where the server belongs to a cluster.
    pub(super) fn enter_cluster(
        mut self,
        argument: &dyn StartArgument,
    ) -> Result<StartingServer, ServerError> {
        self.validate_addresses()?;
        let mut address = self.own_address()?;
        let events = EventLog::default();
        self.logger = events.logger(self.logger);

        let mut directory = DataDir::open(Arc::clone(&self.config.disk.file_system), &self.directory)?;
        directory.identity_file.repair(&self.logger);
        let states = directory.states();
        states
            .remove_temporary()
            .map_err(|cause| ServerError::Directory { path: self.directory.clone(), cause })?;
        self.config.tcp.incarnations = Some(directory.join("incarnations"));
        self.config.tcp.snapshot_directory = Some(directory.join("arriving"));
        self.log_start(&directory, &address);
        if let Some(warning) = self.loopback_warning() {
            warn!(self.logger, "{warning}");
        }
        let info = self.own_info(&mut directory, &mut address, argument)?;
        start_argument::report_if_ignored(argument, info.initial_state.as_ref(), "the cluster", &self.logger);
        Ok(StartingServer { settings: self, directory, info, address, events })
    }

    /// Returns this server's membership information. A new server creates or joins a cluster first.
    fn own_info(
        &mut self,
        directory: &mut DataDir,
        address: &mut OptionalAddress,
        argument: &dyn StartArgument,
    ) -> Result<MemberInfo, ServerError> {
        match directory.identity().stage.clone() {
            Stage::Member { info, .. } if address.get().is_none() && info.addresses.len() > 1 => {
                wrong("listen", NO_ADDRESS)
            }
            Stage::Member { info: stored, log } => {
                let mut info = stored.clone();
                if info.initial_members.nonce == Nonce::Pending {
                    info.initial_members.nonce = Nonce::Drawn(random_u64());
                }
                // A cluster that has had other members may just have a stale address in its list, which must
                // not keep it down. The running server reports that address.
                if !info.has_had_peers {
                    self.check_for_rival(&info, directory)?;
                }
                // An imported or restored main group needs an initial state only if all its data is lost, so an
                // argument that cannot be recorded must not keep the server down.
                if info.initial_state.is_none() {
                    info.initial_state = self.record(argument, directory).ok();
                }
                // The cluster ID must be durable before a client or a peer can learn it.
                if info != stored {
                    directory.set_stage(Stage::Member { info: info.clone(), log })?;
                }
                Ok(info)
            }
            Stage::Removed => Err(ServerError::Removed),
            Stage::New | Stage::Prepared(..) => {
                let info = self.create_or_join(directory, address, argument)?;
                let node = info.node;
                let servers = info.addresses.len();
                if info.initial_members.node_of(directory.identity().dir_id).is_some() {
                    info!(self.logger, # "membership", "created a cluster; this server is {node} of {servers}");
                } else {
                    info!(self.logger, # "membership", "joined a cluster of {servers} servers; this server is {node}");
                }
                directory.set_stage(Stage::Member { info: info.clone(), log: None })?;
                Ok(info)
            }
        }
    }

    /// Fails if another cluster responds at one of the configured addresses.
    fn check_for_rival(&self, info: &MemberInfo, directory: &DataDir) -> Result<(), ServerError> {
        let pin = ClusterPin::of_server(Some(info.cluster()));
        let pool = ConnectionPool::new(self.config.tcp.clone(), Weak::new(), pin, Vec::new);
        let predecessors = &directory.identity().restored_from;
        let rival = block_on(find_rival(&pool, self.mode.addresses(), predecessors));
        pool.close();
        match rival {
            Some(Rival { address, cluster }) => Err(ServerError::RivalCluster { address, cluster }),
            None => Ok(()),
        }
    }

    /// Checks that all configured addresses have the form `host:port`.
    fn validate_addresses(&self) -> Result<(), ServerError> {
        let list_setting = if matches!(self.mode, BootstrapMode::Join(_)) { "join" } else { "cluster" };
        let settings = [
            ("listen", self.listen.as_slice()),
            ("advertise", self.advertise.as_slice()),
            (list_setting, self.mode.addresses()),
        ];
        for (setting, addresses) in settings {
            if let Some(address) = addresses.iter().find(|address| !is_address(address)) {
                return wrong(setting, invalid_address(address));
            }
        }
        Ok(())
    }

    /// Returns a warning if the server listens on a host name that resolves to a loopback address. Debian maps
    /// a machine's own name to 127.0.1.1.
    fn loopback_warning(&self) -> Option<String> {
        let listen = self.listen.as_ref()?;
        let is_intended = listen.parse::<SocketAddr>().is_ok() || listen.contains("localhost");
        if is_intended {
            return None;
        }
        let bound = *resolve(listen).ok()?.first()?;
        if !bound.ip().is_loopback() {
            return None;
        }
        Some(format!(
            "{listen} resolves to the loopback address {bound} here, which other machines cannot reach; use \
             `listen(\"0.0.0.0:{}\")` with `advertise(\"{listen}\")`",
            bound.port()
        ))
    }

    /// Serves `service` on the listen address, if there is one, until the returned transport is dropped.
    fn listen_with(&self, service: impl Service + 'static) -> Result<Option<TcpTransport>, ServerError> {
        let Some(listen) = &self.listen else { return Ok(None) };
        let port = TcpTransport::bind_with(
            &resolve_listen_address(listen)?[..],
            None,
            self.config.tcp.clone(),
            &Conditions::new(self.logger.clone()),
        );
        let port = port.map_err(|error| listen_error(listen, error))?;
        let rpc = RpcServer::start(
            Arc::new(service),
            AdmissionControl::new(self.config.max_client_bytes, self.config.max_client_commands, usize::MAX),
            CONNECTIONS_MAX,
            self.config.tcp.max_message_bytes,
            &Conditions::new(self.logger.clone()),
        );
        port.accept_clients(Arc::new(rpc.map_err(ServerError::Thread)?));
        Ok(Some(port))
    }

    /// Logs the startup message.
    fn log_start(&self, directory: &DataDir, address: &OptionalAddress) {
        let at = address.get().map_or_else(String::new, |address| format!(" at {address}"));
        let data = self.directory.display();
        let plan = match (&directory.identity().stage, &self.mode) {
            (Stage::Member { info, .. }, _) => {
                let node = info.node;
                info!(self.logger, # "start", "starting the server{at} with data directory {data} as {node}");
                return;
            }
            (_, BootstrapMode::Alone) => "creating a single-server cluster".to_owned(),
            (_, BootstrapMode::Create(addresses)) => {
                format!("creating a cluster of {}", addresses.join(", "))
            }
            (_, BootstrapMode::Join(members)) => format!("joining a cluster through {}", members.join(", ")),
        };
        info!(self.logger, # "start", "starting a new server{at} with data directory {data}; {plan}");
    }

    /// Returns this server's advertised address, if it has one.
    fn own_address(&self) -> Result<OptionalAddress, ServerError> {
        match self.advertise.as_ref().or(self.listen.as_ref()) {
            None if matches!(self.mode, BootstrapMode::Alone) => Ok(OptionalAddress::NONE),
            None => wrong("listen", NO_ADDRESS),
            Some(_) if self.listen.is_none() => {
                wrong("listen", "`advertise` does not open a port; call `listen` too")
            }
            Some(address) if address.starts_with("0.0.0.0:") || address.starts_with("[::]:") => wrong(
                "advertise",
                format!(
                    "other servers cannot connect to {address}; use `advertise` to set a reachable address"
                ),
            ),
            Some(address) => Ok(address.as_str().into()),
        }
    }

    /// Returns the record of `argument` as the main group's initial state.
    fn record(&self, argument: &dyn StartArgument, directory: &DataDir) -> Result<InitialState, ServerError> {
        // Responses to other servers are JSON, in which a byte takes up to four characters.
        start_argument::record(argument, &directory.states(), self.config.tcp.max_message_bytes / 4)
    }

    /// Fails if a new server has a role that needs an existing cluster, but no address of one.
    fn check_role(&self) -> Result<(), ServerError> {
        if self.takes_over && matches!(self.mode, BootstrapMode::Alone) {
            return wrong(
                "join",
                "`take_over` needs an existing cluster, but this server would create a new, empty one; \
                 pass a member's address to `join`",
            );
        }
        if self.is_learner && matches!(self.mode, BootstrapMode::Alone) {
            return wrong(
                "join",
                "a learner cannot create a cluster; pass an existing member's address to `join`",
            );
        }
        Ok(())
    }

    fn create_or_join(
        &mut self,
        directory: &mut DataDir,
        address: &mut OptionalAddress,
        argument: &dyn StartArgument,
    ) -> Result<MemberInfo, ServerError> {
        self.check_role()?;
        // Another cluster can dial this server only at an address that is not chosen anew at each start.
        let has_fixed_port = self.listen.as_ref().is_some_and(|listen| !listen.ends_with(":0"));
        // This must exceed the maximum backoff between a node's attempts to reconnect to its peers.
        let listen_time =
            if has_fixed_port { self.config.tcp.overrides.max_backoff.mul_f64(1.25) } else { Duration::ZERO };
        let service = Arc::new(Mutex::new(JoinService::default()));
        let shared = Arc::clone(&service);
        let port = self.listen_with(move |request| shared.lock().respond(request))?;
        if let (Some(port), Some(listen)) = (&port, &mut self.listen)
            && listen.ends_with(":0")
        {
            // Keep using the port that the OS assigned.
            let chosen = port.local_address().to_string();
            if address.is(listen) {
                *address = chosen.as_str().into();
            }
            *listen = chosen;
        }
        let takes_over = self.takes_over;
        let is_learner = self.is_learner;
        let own = NewMember {
            takes_over,
            is_learner,
            ..NewMember::new(address.clone(), directory.identity().dir_id)
        };
        let pool =
            ConnectionPool::new(self.config.tcp.clone(), Weak::new(), ClusterPin::of_server(None), Vec::new);
        let timeout = self.timeout;
        let logger = &self.logger;
        let known = self.known_version;
        let port = port.as_ref();
        let mut join = Join {
            pool,
            timeout,
            logger,
            directory,
            own,
            argument,
            known,
            service,
            port,
            loopback_warning: self.loopback_warning(),
            last_error: None,
        };
        let own_address = String::from(address.clone());
        let addresses = match &self.mode {
            BootstrapMode::Alone => BTreeSet::from([own_address]),
            BootstrapMode::Create(addresses) if !is_learner => initial_addresses(addresses, &own_address)?,
            BootstrapMode::Create(members) | BootstrapMode::Join(members) => return join.join(members),
        };
        let initial_state = self.record(argument, join.directory)?;
        join.bootstrap(&addresses, initial_state, listen_time)
    }
}

/// Checks the list of initial members, which must contain this server, and returns it as a set.
fn initial_addresses(addresses: &[String], own: &str) -> Result<BTreeSet<String>, ServerError> {
    let mut initial = BTreeSet::new();
    for address in addresses {
        if !initial.insert(address.clone()) {
            return wrong("cluster", format!("the `cluster` list contains {address} twice"));
        }
    }
    if !initial.contains(own) {
        return wrong(
            "cluster",
            format!(
                "the `cluster` list does not contain {own}, the address of this server; list each server's \
                 `advertise` address, which defaults to its `listen` address"
            ),
        );
    }
    Ok(initial)
}

fn wrong<T>(setting: &'static str, reason: impl Into<String>) -> Result<T, ServerError> {
    Err(ServerError::InvalidSetting { setting, reason: reason.into() })
}
