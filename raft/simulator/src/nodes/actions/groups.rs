//! Creates and removes groups while everything else goes on.

use std::{io::ErrorKind, time::Duration};

use super::Done;
use crate::checker::REMOVED_FOR_GOOD;
use crate::{
    counts::Count,
    nodes::{GroupState, NodeCluster, Step},
    plan::PowerLoss,
    trace::What,
    violation::BrokenGuarantee,
    workload::Workload,
    world::Cluster as _,
};
use quorate::{StorageError, storage::OpenError};

/// The longest time until a machine learns that a group was created or removed.
const SOON: Duration = Duration::from_millis(500);
/// How often a machine that was down, or has no room, tries again to clear away the files of a removed group.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl<W: Workload> NodeCluster<W> {
    /// Creates the current group: each of its machines gets a node. Machines that are down get theirs as soon as they
    /// run.
    pub(super) fn create_group(&mut self, number: usize) -> Done {
        if self.group.state != GroupState::Planned {
            return Err("the group has begun already");
        }
        let mut chance = self.chance(number);
        for at in self.set_up_group() {
            let after = chance.duration(Duration::ZERO, SOON);
            self.start_newcomer(at, after);
        }
        self.begin_to_observe();
        self.counts.count(Count::GroupsCreated);
        Ok(())
    }

    /// Removes the current group. Each machine learns of it after a while, and then deletes its files of the group.
    pub(super) fn remove_group(&mut self, number: usize) -> Done {
        if self.group.number == 0 || self.group.state != GroupState::Exists {
            return Err("there is no group that could be removed");
        }
        self.group.state = GroupState::Removed;
        let mut chance = self.chance(number);
        for at in 0..self.machines.len() {
            let after = chance.duration(Duration::ZERO, SOON);
            self.plan_deletion(at, after);
        }
        self.counts.count(Count::GroupsRemoved);
        Ok(())
    }

    /// Deletes a machine's files of the current group, if the group was removed or has no node on this machine any
    /// more.
    pub(crate) fn delete_replica(&mut self, at: usize) -> Step {
        let node = &self.group.nodes[at];
        let is_over = self.group.state == GroupState::Removed || node.is_retired;
        if node.is_absent || node.is_deleted || !is_over {
            return Ok(());
        }
        if self.machines[at].is_paused || !self.is_up(at) {
            self.plan_deletion(at, RETRY_INTERVAL);
            return Ok(());
        }
        self.shut_down(at);
        let (id, group) = (self.group.nodes[at].id, self.group.id());
        let removed = self.machines[at].log().map(|log| log.remove_group(group, id));
        match removed {
            Some(Ok(())) => self.record_deleted(at),
            None | Some(Err(StorageError::Full(_))) => self.plan_deletion(at, RETRY_INTERVAL),
            // A flush has failed, perhaps one of another group. So the server stops.
            Some(Err(StorageError::Io(error))) if error.kind() != ErrorKind::InvalidInput => {
                self.crash(at, PowerLoss::None);
                self.plan_start(at, RETRY_INTERVAL);
                self.plan_deletion(at, RETRY_INTERVAL);
            }
            Some(Err(error)) => return Err(BrokenGuarantee::new(REMOVED_FOR_GOOD, error.to_string()).at(id)),
        }
        Ok(())
    }

    /// Records that a machine has deleted all files of a node.
    pub(crate) fn record_deleted(&mut self, at: usize) {
        let node = &mut self.group.nodes[at];
        (node.is_retired, node.is_deleted) = (true, true);
        let id = node.id;
        self.group.checker.on_retired(id);
        self.record(Some(id), What::Action("is cleared away".to_owned()));
    }

    /// Checks that a node cannot be started after its log was deleted. It would have forgotten its votes, so its start
    /// must fail, even after a power failure.
    pub(crate) fn check_stays_removed(&self, at: usize) -> Step {
        let node = &self.group.nodes[at];
        let Some(log) = self.machines[at].log() else { return Ok(()) };
        match log.group(self.group.id(), node.id, self.group.initial_members.clone()) {
            Ok(_) => {
                let message = "it begins again from an empty log";
                Err(BrokenGuarantee::new(REMOVED_FOR_GOOD, message).at(node.id))
            }
            Err(OpenError::GroupRemoved { .. }) => Ok(()),
            // The disk has failed before the server could find out.
            Err(_) => Ok(()),
        }
    }
}
