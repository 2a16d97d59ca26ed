//! Starts a server. If its directory is new, the server first creates or joins a cluster.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use slog::info;

use super::{Settings, Way};
use crate::{
    env::random_u64,
    server::{
        data_directory::{DataDirectory, Stage, new_record},
        error::ServerError,
        lobby::{Answering, Lobby},
        predecessor::{Identity, identity},
        protocol::Admission,
        recent_events::RecentEvents,
        reception::Reception,
        rejoining::Rejoining,
        running::{Parts, Prepared},
        skipping::{Skipped, Skipping},
        surroundings::{World, block_on},
    },
    transport::{TcpTransport, tcp::TcpError},
};

/// The maximum number of other servers that may be connected before this one belongs to a cluster.
const VISITORS_MAX: usize = 64;

/// Founders listen for the nodes of an existing cluster for a little longer than their pause between two attempts to
/// connect. They assume that it is at most this, because they would never begin if it had no limit.
const BACK_OFF_MAX: Duration = Duration::from_secs(60);

impl Settings {
    /// Does everything for the start of the server that does not depend on the type of its state.
    pub(super) fn prepare(mut self) -> Result<Prepared, ServerError> {
        let mut address = self.own_address()?;
        let events = RecentEvents::default();
        self.logger = events.logger(self.logger);
        if let Some(secret) = self.secret.take() {
            self.tuning.tcp.secret = Some(secret?);
        }
        let world = World::new(self.tuning.tcp.clone(), self.stored_cluster());
        let members = block_on(self.rejoining(&address, &world).prepare(self.rejoins))?;
        let rejoins = members.is_some();
        if let Some(members) = members {
            (self.way, self.takes_over) = (Way::Join(members), true);
        }
        let mut directory =
            DataDirectory::open_in(Arc::clone(&self.file_system), self.directory.clone(), new_record)?;
        self.tuning.tcp.incarnations = Some(directory.join("incarnations"));
        self.tuning.tcp.snapshot_directory = Some(directory.join("arriving"));
        let seed = random_u64();
        self.tell_start(&directory, &address);
        let admission = self.admission(&mut directory, &mut address)?;
        if rejoins {
            self.rejoining(&address, &world).finish()?;
        }
        let skipped = self.agree_on_skipped(&admission, &address, &directory)?;
        let Self { listen, tuning, file_system, logger, known_version, .. } = self;
        let parts = Parts {
            directory,
            admission,
            address,
            listen,
            tuning,
            file_system,
            seed,
            skipped,
            logger,
            events,
            known_version,
        };
        parts.prepare()
    }

    /// Returns the id of the cluster to which the directory belongs, if that can be read.
    fn stored_cluster(&self) -> Option<u64> {
        match identity(&*self.file_system, &self.directory) {
            Ok(Identity::Member { admission, .. }) => Some(admission.founders.cluster()),
            _ => None,
        }
    }

    /// Returns this server's place in its cluster. A new server creates or joins a cluster first.
    fn admission(
        &mut self,
        directory: &mut DataDirectory,
        address: &mut String,
    ) -> Result<Admission, ServerError> {
        match directory.record().stage.clone() {
            Stage::Member { admission, .. } if address.is_empty() && admission.addresses.len() > 1 => {
                Err(ServerError::NoAddress)
            }
            Stage::Member { admission, .. } => Ok(admission),
            Stage::Removed => Err(ServerError::Removed),
            Stage::New | Stage::Bound(_) => {
                let admission = self.enter_cluster(directory, address)?;
                let (node, servers) = (admission.node(), admission.addresses.len());
                if admission.founders.node_of(directory.record().store).is_some() {
                    info!(self.logger, # "membership", "created a cluster; this server is {node} of {servers}");
                } else {
                    info!(self.logger, # "membership", "joined a cluster of {servers} servers; this server is {node}");
                }
                directory.enter(Stage::Member { admission: admission.clone(), log: None })?;
                Ok(admission)
            }
        }
    }

    /// Returns the commands that this server skips, when a majority of the servers has agreed to skip them.
    fn agree_on_skipped(
        &self,
        admission: &Admission,
        address: &str,
        directory: &DataDirectory,
    ) -> Result<Skipped, ServerError> {
        // The first server of a [successor cluster](super::successor) is listed without an address until it is running.
        let is_other = |other: &&String| !other.is_empty() && **other != address;
        let skipping = Skipping {
            listen: self.listen.as_deref(),
            others: admission.addresses.values().filter(is_other).cloned().collect(),
            tcp: &self.tuning.tcp,
            cluster: admission.founders.cluster(),
            logger: &self.logger,
            timeout: self.timeout,
        };
        skipping.agree(&self.skipped, &directory.join("skipped"))
    }

    fn rejoining<'a>(&'a self, address: &'a str, surroundings: &'a World) -> Rejoining<'a> {
        let named = match &self.way {
            Way::Alone => &[][..],
            Way::Found(servers) | Way::Join(servers) => servers,
        };
        let Self { file_system: files, directory: path, logger, timeout, .. } = self;
        Rejoining { files, path, address, named, surroundings, logger, timeout: *timeout }
    }

    /// Writes the first message of the server's log.
    fn tell_start(&self, directory: &DataDirectory, address: &str) {
        let at = if address.is_empty() { String::new() } else { format!(" at {address}") };
        let data = self.directory.display();
        match &directory.record().stage {
            Stage::Member { admission, .. } => {
                info!(
                    self.logger,
                    # "start",
                    "starting the server{at} with the data in {data}: it is {} of its cluster",
                    admission.node()
                );
            }
            Stage::New | Stage::Bound(_) | Stage::Removed => {
                info!(self.logger, # "start", "starting a new server{at} with its data in {data}: {}", self.way);
            }
        }
    }

    /// Returns the address at which other servers reach this one. It is empty if they cannot reach it.
    fn own_address(&self) -> Result<String, ServerError> {
        match self.advertise.as_ref().or(self.listen.as_ref()) {
            None if matches!(self.way, Way::Alone) => Ok(String::new()),
            None => Err(ServerError::NoAddress),
            Some(address) if is_unspecified(address) => Err(ServerError::Unspecified(address.clone())),
            Some(address) => Ok(address.clone()),
        }
    }

    /// Creates or joins a cluster.
    fn enter_cluster(
        &mut self,
        directory: &mut DataDirectory,
        address: &mut String,
    ) -> Result<Admission, ServerError> {
        if self.takes_over && matches!(self.way, Way::Alone) {
            return Err(ServerError::NothingToTakeOver);
        }
        let tcp = self.tuning.tcp.clone();
        let port = match &self.listen {
            Some(listen) => {
                let bind_port =
                    |listen: &str| TcpTransport::bind_for_clients(listen, tcp.clone(), &self.logger);
                Some(bind(listen, bind_port)?)
            }
            None => None,
        };
        if let (Some(port), Some(listen)) = (&port, &mut self.listen)
            && listen.ends_with(":0")
        {
            // The operating system has chosen the port. The server keeps it from now on.
            let chosen = port.local_address().to_string();
            if address == listen {
                address.clone_from(&chosen);
            }
            *listen = chosen;
        }
        let addresses = match &self.way {
            Way::Alone => BTreeSet::from([address.clone()]),
            Way::Found(addresses) => founders(addresses, address)?,
            Way::Join(_) => BTreeSet::new(),
        };
        let answering = Answering::new(directory.record().store, self.known_version);
        if let Some(port) = &port {
            let service = Arc::clone(&answering) as _;
            let reception = Reception::start(service, VISITORS_MAX, tcp.max_message_bytes, &self.logger);
            port.accept_clients(Arc::new(reception.map_err(ServerError::Thread)?));
        }
        let is_alone = addresses.len() == 1;
        let mut lobby = Lobby {
            directory,
            address: address.clone(),
            surroundings: &World::new(tcp.clone(), None),
            answering,
            claimed_by: &|| port.as_ref().and_then(TcpTransport::claimed_by),
            listens_for: if is_alone {
                Duration::ZERO
            } else {
                tcp.max_backoff.min(BACK_OFF_MAX).mul_f64(1.25)
            },
            timeout: self.timeout,
            logger: &self.logger,
        };
        let members: &[String] = if let Way::Join(members) = &self.way { members } else { &[] };
        block_on(lobby.enter(addresses, members, self.takes_over))
    }
}

/// Listens at an address. If this fails, the error contains the address.
pub(in crate::server) fn bind<T>(
    address: &str,
    bind: impl FnOnce(&str) -> Result<T, TcpError>,
) -> Result<T, ServerError> {
    bind(address).map_err(|error| match error {
        TcpError::Listen(source) => ServerError::Listen { address: address.to_owned(), source },
        other => other.into(),
    })
}

/// Checks the list of founders, which must contain this server, and returns it as a set.
pub(in crate::server) fn founders(addresses: &[String], own: &str) -> Result<BTreeSet<String>, ServerError> {
    let mut founders = BTreeSet::new();
    for address in addresses {
        if !founders.insert(address.clone()) {
            return Err(ServerError::NamedTwice(address.clone()));
        }
    }
    if founders.contains(own) { Ok(founders) } else { Err(ServerError::NotInList { own: own.to_owned() }) }
}

fn is_unspecified(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}
