//! Starts named groups: additional state machines on a server, each replicated by its own Raft group.

use std::{any::type_name, fmt, sync::Arc, time::Duration};

use slog::Logger;

use super::{Server, start_argument};
use crate::{
    admin::AdminError,
    client::LocalGroup,
    connection::ConnectionPool,
    env::{self, thread_role::ThreadRole},
    error::ServerError,
    group::{GroupId, MAIN_NAME, METADATA_NAME, describe_group},
    metadata::{GroupChange, MetadataCommand},
    node::StopReason,
    replica::{CloseReason, GroupConfig, ReplicaSlot, Replicas, named_group_config},
    services::MetadataStore,
    state::{InitialState, StartArgument, State},
};

/// The maximum length of a group's name in bytes.
const NAME_MAX: usize = 200;

/// Maximum size of the commands that create one batch of groups, which is about that of one large command.
const BATCH_BYTES_MAX: usize = 2 << 20;

/// Upper bound on the size of the command that creates a group, without its initial state.
const CREATE_BYTES: usize = 1 << 10;

/// Configures and starts groups on this server. [`Server::group`] returns one.
#[must_use = "call `start` to run the group"]
pub struct GroupBuilder {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    /// The size limit for the metadata commands that create the groups.
    max_entry_bytes: usize,
    pool: Arc<ConnectionPool>,
    names: Vec<String>,
    on: Vec<String>,
    timeout: Duration,
    logger: Logger,
    config: GroupConfig,
}

impl fmt::Debug for GroupBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupBuilder").field("names", &self.names).finish_non_exhaustive()
    }
}

impl GroupBuilder {
    pub(super) fn new<R>(server: &Server<R>, name: String) -> Self {
        Self {
            metadata: Arc::clone(&server.metadata),
            replicas: Arc::clone(&server.replicas),
            max_entry_bytes: server.config.raft.max_entry_bytes,
            pool: Arc::clone(&server.pool),
            names: vec![name],
            on: Vec::new(),
            timeout: Duration::MAX,
            logger: server.logger.clone(),
            config: named_group_config(&server.config),
        }
    }

    /// Adds more groups, which [`start_all`](Self::start_all) starts together with the first one. Creating a
    /// thousand groups at once takes no longer than creating one.
    ///
    /// ```no_run
    /// # use quorate::{Replicated, Server, server::ServerError};
    /// # fn example<R: Replicated + Default>(server: &Server<()>) -> Result<(), ServerError> {
    /// let shards = server.group("shard-0").and((1..1000).map(|shard| format!("shard-{shard}")));
    /// let shards = shards.start_all(|_name| R::default())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets the servers that host the group's replicas, by address or by ID (`n3`).
    ///
    /// By default, a group has a replica on every server in a cluster of up to three, three replicas in a
    /// cluster of four, and five replicas in a cluster of five or more. The servers with the fewest replicas
    /// are chosen first. Placement is adjusted when servers join or leave the cluster.
    ///
    /// This has an effect only when the group is created.
    pub fn on<A: Into<String>>(mut self, servers: impl IntoIterator<Item = A>) -> Self {
        self.on = servers.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how long [`start`](Self::start) waits for the servers to agree that the group exists. By default,
    /// it waits indefinitely.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Changes the settings of the group's replica on this server. The server sets the node ID and the
    /// election priority itself.
    ///
    /// The defaults are the main group's settings, except that a named group retains less of its log, because
    /// there may be thousands of groups: 64 KiB [in memory](crate::consensus::Config::max_log_bytes_in_memory),
    /// and 8 MiB on disk [before compaction](crate::node::Options::compact_after_bytes).
    pub fn configure(mut self, change: impl FnOnce(&mut GroupConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Starts the group, creating it if no server has done so yet. `state` is the initial state if this call
    /// creates the group, and is ignored otherwise: all servers adopt the creator's. It can take up to 1 MiB when
    /// encoded. For larger data, use an [`Import`](crate::Import).
    ///
    /// **Call this on every server in the cluster**, including those that have no replica of the group.
    /// Replicas can move between servers, and a server runs a replica only if the application has started the
    /// group there.
    ///
    /// If the group was already started on this server, this returns the same group and ignores `state`. The
    /// call always waits for a majority of the servers to confirm that the group still exists.
    ///
    /// If the state machine panics while applying a command, its replica [stops
    /// applying](crate::node::Failure), and [`LocalGroup::status`] reports why. Other groups are unaffected.
    /// If it panics while starting a replica that was moved to this server, the `stopped` condition is
    /// raised, and the replica stays down until the server restarts.
    ///
    /// # Errors
    /// [`ServerError`], whose message suggests a remedy.
    pub fn start<R: State>(self, state: R) -> Result<LocalGroup<R>, ServerError> {
        Ok(self.start_all(move |_| state.clone())?.swap_remove(0))
    }

    /// Like [`start`](Self::start), for all [names](Self::and). `state` returns the initial state of the
    /// group with the given name.
    ///
    /// # Errors
    /// See [`start`](Self::start). On error, some of the groups may already have been started. Starting them
    /// again is safe.
    pub fn start_all<R: State>(
        self,
        mut state: impl FnMut(&str) -> R,
    ) -> Result<Vec<LocalGroup<R>>, ServerError> {
        if ThreadRole::is_any() {
            // Starting a group waits for the metadata group, which may need this thread.
            return Err(ServerError::WouldDeadlock);
        }
        // Validate the configuration first. Otherwise, the group would be created and would then wait for a
        // replica that cannot start.
        self.replicas.factory.check_config(&self.config)?;
        let states: Vec<R> = self.names.iter().map(|name| state(name)).collect();
        let arguments: Vec<&dyn StartArgument> = states.iter().map(|state| state as _).collect();
        let groups = self.find_or_create(type_name::<R>(), &arguments)?;
        let config = Arc::new(self.config);
        let open = |((name, group), state): ((&String, GroupId), R)| {
            let slot = self.replicas.register(ReplicaSlot::new(group, name, Arc::clone(&config), state))?;
            match slot.ended() {
                None => Ok(LocalGroup::new(slot, &self.pool)),
                Some(CloseReason::GroupRemoved) => Err(ServerError::GroupRemoved { group: name.clone() }),
                Some(CloseReason::Stopped) => Err(ServerError::Stopped(StopReason::Requested)),
            }
        };
        self.names.iter().zip(groups).zip(states).map(open).collect()
    }

    /// Returns the group IDs, creating any groups that do not exist. `arguments` has a state for each name.
    fn find_or_create(
        &self,
        state_type: &str,
        arguments: &[&dyn StartArgument],
    ) -> Result<Vec<GroupId>, ServerError> {
        for name in &self.names {
            check_name(name)?;
        }
        // Sync first, because stale metadata may still list a group whose removal another server has already
        // confirmed.
        self.metadata.sync_within(self.timeout).map_err(|error| self.creation_error(error))?;
        let max_entry_bytes = self.max_entry_bytes;
        let mut missing = Vec::new();
        for (name, argument) in self.names.iter().zip(arguments) {
            if self.metadata.group_named(name).is_none() {
                missing.push((
                    name,
                    start_argument::record(*argument, &self.replicas.factory.states, max_entry_bytes)?,
                ));
            }
        }
        // A follower must be able to forward a batch in one message.
        let largest = missing.iter().map(|(_, initial)| initial.size()).max().unwrap_or_default();
        let batch_size = BATCH_BYTES_MAX.min(max_entry_bytes) / (CREATE_BYTES + largest);
        for batch in missing.chunks(batch_size.max(1)) {
            self.create(batch, state_type).map_err(|error| self.creation_error(error))?;
        }
        self.names.iter().zip(arguments).map(|(name, argument)| self.find(name, *argument)).collect()
    }

    fn create(&self, groups: &[(&String, InitialState)], state_type: &str) -> Result<(), AdminError> {
        let servers =
            self.on.iter().map(|server| self.metadata.server_named(server)).collect::<Result<Vec<_>, _>>()?;
        let command = |(name, initial_state): &(&String, InitialState)| {
            MetadataCommand::Groups(GroupChange::Create {
                name: (*name).clone(),
                servers: servers.clone(),
                clock_ms: env::unix_millis(),
                state_type: state_type.to_owned(),
                initial_state: Some(initial_state.clone()),
            })
        };
        self.metadata.commit(&groups.iter().map(command).collect::<Vec<_>>(), self.timeout)?;
        Ok(())
    }

    /// Returns the ID of an existing group, and reports if that group ignores `argument`.
    fn find(&self, name: &str, argument: &dyn StartArgument) -> Result<GroupId, ServerError> {
        let groups = &self.metadata.snapshot().groups;
        let group = groups.find(name).ok_or_else(|| ServerError::GroupRemoved { group: name.to_owned() })?;
        let recorded = groups.group(group).and_then(|placement| placement.initial_state.as_ref());
        start_argument::report_if_ignored(argument, recorded, &describe_group(name), &self.logger);
        Ok(group)
    }

    fn creation_error(&self, error: AdminError) -> ServerError {
        let group = self.names[0].clone();
        match (error, self.replicas.stop_reason()) {
            (AdminError::Rejected { message: reason, .. }, _) => ServerError::GroupRejected { group, reason },
            (_, Some(reason)) => ServerError::Stopped(reason),
            (_, None) => ServerError::GroupTimedOut { group },
        }
    }
}

pub(super) fn check_name(name: &str) -> Result<(), ServerError> {
    let reason = match name.len() {
        _ if ["", MAIN_NAME, METADATA_NAME].contains(&name) => {
            format!(
                "group name {name:?} is reserved; pass a different name to `Server::group` on all servers"
            )
        }
        length if length > NAME_MAX => {
            format!("group name is {length} bytes long, but the limit is {NAME_MAX}")
        }
        _ => return Ok(()),
    };
    Err(ServerError::InvalidSetting { setting: "group", reason })
}
