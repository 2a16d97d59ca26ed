//! Creates groups, and starts and deletes their replicas on this server.
//!
//! A replica runs on this server when the placement table lists it here, and the program has started its group with
//! [`Server::group`](crate::Server::group). The main group has a replica on every server.

use std::{any::type_name, sync::Arc, time::Duration};

use slog::error;

use super::{ClusterAgent, PAUSE, RESPONSE_TIMEOUT};
use crate::{
    admin::AdminError,
    consensus::{NodeId, StorageError},
    env,
    error::ServerError,
    group::{GroupId, MAIN_NAME, METADATA_NAME},
    metadata::{GroupChange, GroupReply, MetadataCommand},
    node::StopReason,
    replica::{GroupConfig, Replica, ReplicaSlot, remove_earlier_replica},
    typed::{CallError, State},
};

/// The maximum length of a group's name in bytes.
const NAME_MAX: usize = 200;

/// The maximum number of groups that are created at once. Together they are as large as one large command.
const CREATE_MAX: usize = 1_000;

impl ClusterAgent {
    /// Returns the ids of the groups with these names. Creates groups that do not exist, `on` these servers.
    pub(crate) fn find_or_create(
        &self,
        names: &[String],
        on: &[String],
        state_type: &str,
        limit: Duration,
    ) -> Result<Vec<GroupId>, ServerError> {
        names.iter().try_for_each(|name| check_name(name))?;
        let name = names.first().map_or("", String::as_str);
        self.create_missing(names, on, state_type, limit).map_err(|error| match (error, self.stop_reason()) {
            (AdminError::Refused(reason), _) => {
                ServerError::Refused(format!("the group {name} cannot be created: {reason}"))
            }
            (_, Some(reason)) => ServerError::Stopped(reason),
            (_, None) => ServerError::TimedOut(format!(
                "cannot find out whether the group {name} exists: check that this server and a majority of the servers are \
                 running, then try again"
            )),
        })?;
        names.iter().map(|name| self.group_named(name).ok_or_else(|| removed_meanwhile(name))).collect()
    }

    fn create_missing(
        &self,
        names: &[String],
        on: &[String],
        state_type: &str,
        limit: Duration,
    ) -> Result<(), AdminError> {
        // An outdated table may contain groups whose removal another server has already reported as done.
        self.sync_metadata_within(limit)?;
        let missing: Vec<_> = names.iter().filter(|name| self.group_named(name).is_none()).collect();
        // A follower must be able to forward a batch in one message.
        for names in missing.chunks((self.config.raft.max_entry_bytes / 1024).clamp(1, CREATE_MAX)) {
            let servers = on
                .iter()
                .map(|server| self.server_named(server).map(|id| id.0))
                .collect::<Result<Vec<_>, _>>()?;
            let create = |name: &&String| {
                let (name, servers, clock_ms) = ((*name).clone(), servers.clone(), env::unix_millis());
                MetadataCommand::Groups(GroupChange::Create {
                    name,
                    servers,
                    clock_ms,
                    state_type: state_type.to_owned(),
                })
            };
            self.commit(&names.iter().map(create).collect::<Vec<_>>(), limit)?;
        }
        Ok(())
    }

    /// Turns a refusal of the placement table into an error for an operator.
    pub(super) fn check_reply(&self, reply: GroupReply) -> Result<(), AdminError> {
        let name = |server| {
            let address = self.context.metadata.address_of(NodeId(server));
            format!("n{server}{}", address.map(|address| format!(" at {address}")).unwrap_or_default())
        };
        Err(AdminError::Refused(match reply {
            GroupReply::Done | GroupReply::Is(_) => return Ok(()),
            GroupReply::Full => "the cluster has used all ids for groups: create another cluster".to_owned(),
            GroupReply::NoGroup => "the group was removed".to_owned(),
            GroupReply::NoServer(server) => {
                format!(
                    "{} is not a member of the cluster, or is a read replica, or is still joining, or is being removed: choose \
                     another server",
                    name(server)
                )
            }
            GroupReply::NoReplica(server) => {
                format!("the group has no replica on {} that votes", name(server))
            }
            GroupReply::HasReplica(server) => {
                format!("the group has a replica on {} already: choose another server", name(server))
            }
        }))
    }

    /// Returns the id of the group with this name, as far as this server knows.
    pub(crate) fn group_named(&self, name: &str) -> Option<GroupId> {
        self.context.metadata.read().groups.find(name)
    }

    /// Starts an existing group. If this program has already started it, returns the same slot.
    pub(crate) fn open_group<S: State>(
        &self,
        group: GroupId,
        name: &str,
        config: GroupConfig,
        state: S,
    ) -> Result<Arc<ReplicaSlot>, ServerError> {
        let is_new = self.slot(group).is_none();
        let new = || Arc::new(ReplicaSlot::new(&self.context, group, name, config, state));
        let slot = Arc::clone(self.slots.write().entry(group).or_insert_with(new));
        if let Some(running) = slot.other_type_than::<S>() {
            return Err(ServerError::Config(format!(
                "the group {name} runs with a state of the type {running}, not {}: give each group a name of its own",
                type_name::<S>()
            )));
        }
        self.context.versions.register(group, S::VERSION);
        if let Err(error) = self.reconcile_replica(group) {
            // The handles of an earlier start still use the slot.
            if is_new {
                self.slots.write().remove(&group);
            }
            return Err(match error {
                ServerError::ProgramTooOld(reason) => {
                    ServerError::ProgramTooOld(format!("the group {name} does not start: {reason}"))
                }
                error => error,
            });
        }
        if slot.ended().is_some() { Err(removed_meanwhile(name)) } else { Ok(slot) }
    }

    pub(super) fn slot(&self, group: GroupId) -> Option<Arc<ReplicaSlot>> {
        self.slots.read().get(&group).cloned()
    }

    /// Returns the group's replica on this server, if there is one.
    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.slots.read().get(&group)?.replica()
    }

    /// Like [`replica`](Self::replica), but returns `None` if the replica has stopped by itself.
    pub(super) fn running_replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replica(group).filter(|replica| replica.node.stop_reason().is_none())
    }

    /// Returns all replicas on this server.
    pub(super) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.slots.read().values().filter_map(|slot| slot.replica()).collect()
    }

    /// Starts the replica that the metadata list on this server, and stops any other replica of the group.
    pub(super) fn reconcile_replica(&self, group: GroupId) -> Result<(), ServerError> {
        let Some(slot) = self.slot(group) else { return Ok(()) };
        if !self.context.metadata.read().groups.was_removed(group) {
            return slot.reconcile();
        }
        // It no longer matters whether the replica had stopped by itself.
        let _reason = slot.end(CallError::GroupRemoved, true);
        self.slots.write().remove(&group);
        Ok(())
    }

    /// Stops the group's replica, calls `meanwhile`, and starts it again. Returns `None` if it is not running, or does not start.
    pub(super) fn restart_replica<T>(&self, group: GroupId, meanwhile: impl FnOnce() -> T) -> Option<T> {
        let restarted = self.slot(group)?.restart(meanwhile);
        restarted.unwrap_or_else(|reason| {
            error!(
                self.context.logger,
                "the replica of {} cannot be restarted, and has {reason}",
                self.describe(group)
            );
            let is_exhausted =
                matches!(&reason, StopReason::Storage(error) if matches!(**error, StorageError::Full(_)));
            if group == GroupId::MAIN && !is_exhausted {
                self.fail(&reason);
            }
            // The reconciler tries again if that may help.
            self.context.metadata.mark_changed(group);
            None
        })
    }

    /// Waits a moment for the restarts that the end of the server has interrupted.
    pub(crate) fn await_restarts(&self) {
        let (slots, begin): (Vec<_>, _) =
            (self.slots.read().values().cloned().collect(), env::Instant::now());
        while slots.iter().any(|slot| slot.is_restarting()) && begin.elapsed() < RESPONSE_TIMEOUT {
            env::thread::sleep(PAUSE.0);
        }
    }

    /// Deletes the data of the replicas that have left this server. The metadata must be current.
    pub(super) fn delete_departed(&self, group: GroupId) -> Result<(), StorageError> {
        let server = self.context.server;
        let departed = {
            let groups = &self.context.metadata.read().groups;
            let is_here = groups.group(group).is_some_and(|placement| placement.replica_on(server).is_some());
            // The main group starts at every start of the server, so its data stay until that is removed.
            groups.last_replica_on(group, server).filter(|_| !is_here && group != GroupId::MAIN)
        };
        let (Some(last), Some(log), None) = (departed, self.context.log(), self.replica(group)) else {
            return Ok(());
        };
        self.context.versions.forget(group, self.slot(group).map(|slot| slot.known_version()));
        self.forget_comparisons(group);
        remove_earlier_replica(&log, group, last)?;
        log.remove_group(group, last)?;
        Ok(self.context.states.remove(group, None)?)
    }
}

fn check_name(name: &str) -> Result<(), ServerError> {
    Err(ServerError::Config(match name.len() {
        _ if ["", MAIN_NAME, METADATA_NAME].contains(&name) => {
            format!(
                "a group cannot have the name {name:?}: pass another one to `Server::group`, the same on all servers"
            )
        }
        length if length > NAME_MAX => {
            format!(
                "the name of a group has {length} bytes, and {NAME_MAX} are allowed: choose a shorter one"
            )
        }
        _ => return Ok(()),
    }))
}

fn removed_meanwhile(name: &str) -> ServerError {
    ServerError::Refused(format!(
        "the group {name} was removed while it was started: start it again to have a new one"
    ))
}
