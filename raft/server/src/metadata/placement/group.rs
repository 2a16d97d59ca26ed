//! The placement of one group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Skip, replicas_for};
use crate::{
    consensus::{Membership, NodeId},
    group::{MAIN_NAME, describe_group, replica_on},
    metadata::ServerId,
    util::list,
};

/// A group in the placement table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) name: String,
    /// The epoch of the group's fencing tokens.
    pub(crate) epoch: u64,
    /// The [version](crate::Replicated::VERSION) of the state with which the group began.
    pub(crate) version: u32,
    /// The desired number of replicas, if the application has chosen the servers. Otherwise the number
    /// depends on that of the servers.
    replica_count: Option<u32>,
    /// The initial voters and learners of the group. Each replica starts with these, and gets later changes
    /// from the log.
    initial_members: Vec<NodeId>,
    initial_learners: Vec<NodeId>,
    /// The desired voters. They are sorted, so that they can be compared.
    pub(crate) members: Vec<NodeId>,
    /// The desired learners, also sorted. They are on the read replicas, and on the servers that the group
    /// will need when the current joins have ended.
    pub(crate) learners: Vec<NodeId>,
    /// The desired learners that may still have a vote, until the group's membership has changed.
    demoted: Vec<NodeId>,
    /// Replicas that are being removed. The group may still need them until its membership has changed.
    pub(crate) leaving: Vec<NodeId>,
    /// The number of replicas that have left each server, by the server's node id. It is part of the id of
    /// the next replica there, so that each replica gets a new id.
    departed: BTreeMap<ServerId, u32>,
    /// Counts the changes of the desired members. A leader that reports an earlier generation completes
    /// nothing, even if that had the same members: another leader may have changed the membership in between.
    pub(crate) generation: u64,
    /// Whether the group has its desired members.
    pub(crate) is_converged: bool,
    /// The indexes of the commands that an operator has skipped.
    pub(crate) skipped: BTreeSet<u64>,
    /// Counts the attempts to skip a command that have ended. The promises of replicas hold for one round.
    pub(crate) skip_round: u64,
}

impl Placement {
    /// Returns the placement of a new group with replicas on these servers. If `on` is empty, the placement
    /// table chooses the servers later.
    pub(super) fn new(name: String, on: &[ServerId], epoch: u64) -> Self {
        let mut placement = Self { name, epoch, version: 1, is_converged: true, ..Self::default() };
        for server in on {
            placement.add_voter(*server);
        }
        placement.replica_count =
            u32::try_from(placement.members.len()).ok().filter(|replica_count| *replica_count > 0);
        placement
    }

    /// Returns the placement of the main group, which has a voter on each server that may have one.
    pub(super) fn of_main_group(servers: &BTreeSet<ServerId>, epoch: u64) -> Self {
        let mut placement = Self::new(MAIN_NAME.to_owned(), &Vec::from_iter(servers.iter().copied()), epoch);
        placement.replica_count = Some(u32::MAX);
        placement.begin();
        placement
    }

    /// Completes the creation of the group.
    pub(super) fn begin(&mut self) {
        self.initial_members.clone_from(&self.members);
        self.initial_learners.clone_from(&self.learners);
        self.is_converged = true;
    }

    /// Continues the group in a restored cluster, with a single replica on this server. The server has a new
    /// id, so it never had a replica of the group.
    pub(super) fn reset_to(&mut self, server: ServerId) {
        self.members = vec![replica_on(server.node_id(), 0)];
        self.learners.clear();
        self.demoted.clear();
        self.leaving.clear();
        self.departed.clear();
        // The restored log no longer has these commands, and may use their indexes again.
        self.skipped.clear();
        self.begin();
    }

    /// Returns the desired number of replicas in a cluster with this number of servers.
    pub(super) fn replica_count(&self, servers: usize) -> usize {
        self.replica_count.map_or(replicas_for(servers), |replica_count| servers.min(replica_count as usize))
    }

    /// Returns the members with which the group began.
    pub(crate) fn initial_members(&self) -> Membership {
        Membership {
            learners: self.initial_learners.clone(),
            ..Membership::of_voters(self.initial_members.clone())
        }
    }

    /// Returns the membership that the group should have.
    pub(crate) fn desired_membership(&self) -> Membership {
        Membership { learners: self.learners.clone(), ..Membership::of_voters(self.members.clone()) }
    }

    /// Tells an operator what the group needs to get its desired members.
    pub(crate) fn describe_move(&self) -> String {
        let names = |nodes: &[NodeId]| list(nodes.iter().copied().map(ServerId::of));
        let from =
            if self.leaving.is_empty() { String::new() } else { format!(" from {}", names(&self.leaving)) };
        format!(
            "The replicas of {} are moving{from} to {}. Check that these servers are running, and that their programs start the \
            group. If a majority of its replicas is lost for good, save the rest with `quorate recover`, or delete the group with \
            `GroupAdmin::remove`",
            describe_group(&self.name),
            names(&self.members)
        )
    }

    /// Returns all replicas that the group may have, including those that are being removed.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().chain(&self.learners).chain(&self.leaving).copied()
    }

    /// Returns the replica on this server.
    pub(crate) fn replica_on(&self, server: ServerId) -> Option<NodeId> {
        self.replicas().find(|node| ServerId::of(*node) == server)
    }

    /// Returns the latest replica that has left this server.
    pub(super) fn last_departed(&self, server: ServerId) -> Option<NodeId> {
        let departed = self.departed.get(&server)?;
        Some(replica_on(server.node_id(), departed.saturating_sub(1)))
    }

    /// Returns whether the group has a replica on this server, or ever had one.
    pub(super) fn has_had_replica_on(&self, server: ServerId) -> bool {
        self.replica_on(server).is_some() || self.departed.contains_key(&server)
    }

    /// Returns whether the replica on this server is a desired voter.
    pub(crate) fn has_voter_on(&self, server: ServerId) -> bool {
        self.members.iter().any(|node| ServerId::of(*node) == server)
    }

    /// Returns whether the replica on this server is a desired learner.
    pub(crate) fn has_learner_on(&self, server: ServerId) -> bool {
        self.learners.iter().any(|node| ServerId::of(*node) == server)
    }

    /// Returns whether the group has a voter on this server, or may still have one.
    pub(crate) fn may_vote_on(&self, server: ServerId) -> bool {
        self.members
            .iter()
            .chain(&self.demoted)
            .chain(&self.leaving)
            .any(|node| ServerId::of(*node) == server)
    }

    /// Adds a replica on this server to the desired voters.
    pub(super) fn add_voter(&mut self, server: ServerId) {
        if !self.has_voter_on(server) {
            let node = self.take_replica(server);
            self.members.push(node);
            self.members.sort_unstable();
        }
    }

    /// Adds a replica on this server to the desired learners.
    pub(super) fn add_learner(&mut self, server: ServerId) {
        debug_assert!(!self.has_voter_on(server), "a voter is removed before it is a learner");
        if !self.has_learner_on(server) {
            let is_demoted = self.may_vote_on(server);
            let node = self.take_replica(server);
            if is_demoted {
                self.demoted.push(node);
            }
            self.learners.push(node);
            self.learners.sort_unstable();
        }
    }

    /// Returns the id for a replica on this server that gets a new role. A replica that was not deleted yet
    /// still knows its votes and its log, so it keeps its id.
    fn take_replica(&mut self, server: ServerId) -> NodeId {
        let departed = self.departed.get(&server).copied().unwrap_or_default();
        let node = self.replica_on(server).unwrap_or(replica_on(server.node_id(), departed));
        self.learners.retain(|other| *other != node);
        self.demoted.retain(|other| *other != node);
        self.leaving.retain(|other| *other != node);
        self.mark_converging();
        node
    }

    /// Removes the desired voters on the servers for which `leaves` returns true.
    pub(super) fn remove_voters(&mut self, leaves: impl Fn(ServerId) -> bool) {
        let leaving: Vec<_> = self.members.extract_if(.., |node| leaves(ServerId::of(*node))).collect();
        if !leaving.is_empty() {
            self.leaving.extend(leaving);
            self.mark_converging();
        }
    }

    /// Removes the learners on the servers for which `leaves` returns true. Those that certainly have no vote
    /// can be deleted at once, even if the group has no leader.
    pub(super) fn remove_learners(&mut self, leaves: impl Fn(ServerId) -> bool) {
        for node in self.learners.extract_if(.., |node| leaves(ServerId::of(*node))).collect::<Vec<_>>() {
            if self.demoted.contains(&node) {
                self.demoted.retain(|other| *other != node);
                self.leaving.push(node);
            } else {
                self.record_departure(node);
            }
            self.mark_converging();
        }
    }

    fn record_departure(&mut self, node: NodeId) {
        let departed = self.departed.entry(ServerId::of(node)).or_default();
        *departed = departed.saturating_add(1);
    }

    fn mark_converging(&mut self) {
        self.generation += 1;
        self.is_converged = false;
    }

    pub(super) fn skip(&mut self, skip: &Skip) {
        if (skip.round, skip.generation) != (self.skip_round, self.generation) {
            return;
        }
        self.skipped.insert(skip.index);
        self.skip_round += 1;
        // Such a replica may still apply the command, so it must never become a member again.
        for node in self.leaving.extract_if(.., |node| skip.left.contains(node)).collect::<Vec<_>>() {
            self.record_departure(node);
        }
    }

    /// Records that the group has the desired members of this generation. If that is the latest one, the
    /// replicas in `leaving` are no longer needed.
    pub(super) fn mark_converged(&mut self, generation: u64) {
        if generation != self.generation {
            return;
        }
        for node in std::mem::take(&mut self.leaving) {
            self.record_departure(node);
        }
        self.demoted.clear();
        self.is_converged = true;
    }
}
