//! The placement of one group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    consensus::{Membership, NodeId},
    group::{GroupId, MAIN_NAME, describe_group, replica_on},
    metadata::ServerId,
    state::InitialState,
    util::list,
};

/// A group in the placement table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) name: String,
    /// The epoch of the group's fencing tokens.
    pub(crate) epoch: u64,
    /// The group's initial [state machine version](crate::Replicated::VERSION).
    pub(crate) version: u32,
    /// `None` for an imported group, which begins with a snapshot, and for the main group, whose replicas
    /// start before the metadata is available.
    pub(crate) initial_state: Option<InitialState>,
    /// The desired replica count, if the application chose the servers. Otherwise, it depends on the cluster
    /// size.
    replica_count: Option<u32>,
    /// The initial voters and learners of the group. Each replica starts with these, and gets later changes
    /// from the log.
    initial_members: Vec<NodeId>,
    initial_learners: Vec<NodeId>,
    /// The desired voters, sorted for comparison.
    pub(crate) members: Vec<NodeId>,
    /// The desired learners, also sorted. They are placed on read replicas, and on servers that the group
    /// will need once the pending joins complete.
    pub(crate) learners: Vec<NodeId>,
    /// Replicas in `learners` or `leaving` that may still be voters until the membership change completes.
    former_voters: Vec<NodeId>,
    /// Replicas that are being removed. The group may still need them until its membership has changed: a voter
    /// for its vote, and a learner because it has the last copy if the voters have lost their data.
    pub(crate) leaving: Vec<NodeId>,
    /// How many replicas have left each server. The count is part of the next replica's ID on that server,
    /// which keeps replica IDs unique.
    departed: BTreeMap<ServerId, u32>,
    /// Incremented whenever the desired members change. A leader's report for an earlier generation is
    /// ignored even if that generation had the same desired members, because another leader may have changed
    /// the Raft membership in between.
    pub(crate) generation: u64,
    /// Whether the group has its desired members.
    pub(crate) is_converged: bool,
    /// The indexes of the commands that an operator has skipped.
    pub(crate) skipped: BTreeSet<u64>,
    /// Number of finished attempts to skip a command. A replica's promise is valid for one round.
    pub(crate) skip_round: u64,
}

/// The decision to skip a command: see [`skip`](crate::cluster::skip).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Skip {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    /// The skip round in which the promises were given. All replicas of this
    /// [generation](Placement::generation) have promised, except those in `left`.
    pub(crate) round: u64,
    pub(crate) generation: u64,
    /// Replicas that were being removed, and are no longer members.
    pub(crate) left: Vec<NodeId>,
}

/// Returns the default number of replicas of a group. More than five replicas only make a group slower, and
/// an even number tolerates no more failures than the odd number below it.
const fn replicas_for(servers: usize) -> usize {
    match servers {
        0..=2 => servers,
        3..=4 => 3,
        _ => 5,
    }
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

    /// Returns the main group's placement, with a voter on every eligible server.
    pub(super) fn of_main_group(servers: &BTreeSet<ServerId>, epoch: u64) -> Self {
        let mut placement = Self::new(MAIN_NAME.to_owned(), &Vec::from_iter(servers.iter().copied()), epoch);
        placement.replica_count = Some(u32::MAX);
        placement.begin();
        placement
    }

    /// Completes group creation by recording the initial members.
    pub(super) fn begin(&mut self) {
        self.initial_members.clone_from(&self.members);
        self.initial_learners.clone_from(&self.learners);
        self.is_converged = true;
    }

    /// Resets the group to a single replica on `server` in a restored cluster. The server's ID is new, so it
    /// never had a replica of the group.
    pub(super) fn reset_to(&mut self, server: ServerId) {
        self.members = vec![replica_on(server.node_id(), 0)];
        self.learners.clear();
        self.former_voters.clear();
        self.leaving.clear();
        self.departed.clear();
        // The restored log no longer contains the skipped commands, and may reuse their indexes.
        self.skipped.clear();
        self.begin();
    }

    /// Returns the desired replica count in a cluster of `servers` servers.
    pub(super) fn replica_count(&self, servers: usize) -> usize {
        self.replica_count.map_or(replicas_for(servers), |replica_count| servers.min(replica_count as usize))
    }

    /// Returns whether the group keeps one voter however many servers the cluster has.
    pub(crate) fn is_single_replica(&self) -> bool {
        self.replica_count == Some(1)
    }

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

    /// Describes the pending replica move for an operator.
    pub(crate) fn describe_move(&self) -> String {
        let names = |nodes: &[NodeId]| list(nodes.iter().copied().map(ServerId::of));
        let from =
            if self.leaving.is_empty() { String::new() } else { format!(" from {}", names(&self.leaving)) };
        format!(
            "the replicas of {} are moving{from} to {}; check that these servers are running and have \
             started the group (if a majority of its replicas is permanently lost, only `quorate recover` \
             or `GroupAdmin::remove` can resolve this)",
            describe_group(&self.name),
            names(&self.members)
        )
    }

    /// Returns all replicas that the group may have, including those that are being removed.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().chain(&self.learners).chain(&self.leaving).copied()
    }

    pub(crate) fn replica_on(&self, server: ServerId) -> Option<NodeId> {
        self.replicas().find(|node| ServerId::of(*node) == server)
    }

    /// Returns the most recent replica to have left `server`.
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
        self.members.iter().chain(&self.former_voters).any(|node| ServerId::of(*node) == server)
    }

    /// Adds a replica on this server to the desired voters.
    pub(super) fn add_voter(&mut self, server: ServerId) {
        if !self.has_voter_on(server) {
            let node = self.take_replica(server);
            self.former_voters.retain(|other| *other != node);
            self.members.push(node);
            self.members.sort_unstable();
        }
    }

    /// Adds a replica on this server to the desired learners.
    pub(super) fn add_learner(&mut self, server: ServerId) {
        debug_assert!(!self.has_voter_on(server), "a voter must be removed before it is added as a learner");
        if !self.has_learner_on(server) {
            let node = self.take_replica(server);
            self.learners.push(node);
            self.learners.sort_unstable();
        }
    }

    /// Returns the ID for a replica on `server` that is getting a new role. A replica that has not been
    /// deleted yet still has its vote and log, so it keeps its ID.
    fn take_replica(&mut self, server: ServerId) -> NodeId {
        let departed = self.departed.get(&server).copied().unwrap_or_default();
        let node = self.replica_on(server).unwrap_or(replica_on(server.node_id(), departed));
        self.learners.retain(|other| *other != node);
        self.leaving.retain(|other| *other != node);
        self.mark_converging();
        node
    }

    /// Removes the desired voters on the servers for which `leaves` returns true.
    pub(super) fn remove_voters(&mut self, leaves: impl Fn(ServerId) -> bool) {
        let leaving: Vec<_> = self.members.extract_if(.., |node| leaves(ServerId::of(*node))).collect();
        if !leaving.is_empty() {
            self.former_voters.extend(&leaving);
            self.leaving.extend(leaving);
            self.mark_converging();
        }
    }

    /// Removes the desired learners on the servers for which `leaves` returns true.
    pub(super) fn remove_learners(&mut self, leaves: impl Fn(ServerId) -> bool) {
        let leaving: Vec<_> = self.learners.extract_if(.., |node| leaves(ServerId::of(*node))).collect();
        if !leaving.is_empty() {
            self.leaving.extend(leaving);
            self.mark_converging();
        }
    }

    /// Deletes the leaving learners on the servers for which `is_removed` returns true, without waiting for the
    /// group. A group without a leader thus does not block the removal of a server that has no vote in it.
    pub(super) fn delete_learners(&mut self, is_removed: impl Fn(ServerId) -> bool) {
        for node in self.leaving.clone() {
            if is_removed(ServerId::of(node)) && !self.former_voters.contains(&node) {
                self.record_departure(node);
                self.mark_converging();
            }
        }
    }

    fn record_departure(&mut self, node: NodeId) {
        self.leaving.retain(|other| *other != node);
        self.former_voters.retain(|other| *other != node);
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
        // A replica that left without promising may still apply the command, so it must never become a member
        // again.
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
        self.former_voters.clear();
        self.is_converged = true;
    }
}
