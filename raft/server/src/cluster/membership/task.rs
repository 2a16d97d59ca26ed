//! The task with which the leader of a group changes its Raft membership to the desired one, and records that
//! in the metadata. It is the same for the metadata and for all other groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    MembershipController,
    catch_up::CatchUp,
    plan::{DesiredMembers, Observed, Step},
};
use crate::{
    admin::rpc,
    cluster::{
        MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT,
        metadata_store::UndecodableReply,
        upgrade::{UnsupportedVersion, check_version},
    },
    consensus::{LogIndex, Membership, NodeId, StateRole, Status},
    group::GroupId,
    metadata::{ClusterMetadata, GroupChange, Member, MemberChange, MemberState, MetadataCommand, ServerId},
    node::{Outcome, RequestError},
    replica::{GroupConfig, Replica},
    task::{any, sleep, timeout},
    util::backoff::BackoffRange,
};

/// A learner that lacks more committed entries than this is not promoted, because commits might have to wait
/// for it.
const LAG_MAX: u64 = 4_096;

/// Returns the members that a group should have. `None` if there is no such group.
pub(in crate::cluster) fn desired_members(
    metadata: &ClusterMetadata,
    group: GroupId,
) -> Option<DesiredMembers> {
    if group != GroupId::METADATA {
        let placement = metadata.groups.group(group)?;
        let voters = placement.members.clone();
        let learners = placement.learners.clone();
        return Some(DesiredMembers { voters, learners, ..Default::default() });
    }
    let members = &metadata.members;
    // A server stops when it learns that it was removed, so it stays until the replicas of other groups have
    // left it. It has no vote meanwhile, because it may be dead. One whose data are lost is gone anyway.
    let leaving = members.matching(|member| member.state == MemberState::Leaving && !member.is_lost);
    let leaving = leaving.filter(|server| metadata.groups.has_replicas_on(*server));
    Some(DesiredMembers {
        voters: members.matching(Member::is_voter).map(ServerId::node_id).collect(),
        joining: members.matching(Member::awaits_vote).map(ServerId::node_id).collect(),
        learners: members.learners().chain(leaving).map(ServerId::node_id).collect(),
        kept: Vec::new(),
    })
}

/// Returns the commands that record in the metadata what a group with this membership has achieved.
fn done_changes(metadata: &ClusterMetadata, group: GroupId, membership: &Membership) -> Vec<MetadataCommand> {
    if let Some(placement) = metadata.groups.group(group) {
        let is_done = !placement.is_converged && *membership == placement.desired_membership();
        let command = GroupChange::MarkConverged { group, generation: placement.generation };
        return is_done.then_some(MetadataCommand::Groups(command)).into_iter().collect();
    }
    if group != GroupId::METADATA || membership.voters.is_joint() {
        return Vec::new();
    }
    // The join of a learner does not end with a change of the membership, so `check_join` completes it.
    let has_role = |(node, member): &(ServerId, &Member)| match (member.state, member.is_learner) {
        (MemberState::Joining | MemberState::Changing, false) => membership.voters.contains(node.node_id()),
        (MemberState::Changing, true) => membership.learners.contains(&node.node_id()),
        _ => false,
    };
    let converged = metadata.members.iter().filter(has_role);
    let has_left =
        |node: &ServerId| !membership.contains(node.node_id()) && !metadata.groups.has_replicas_on(*node);
    let removed = metadata.members.in_state(MemberState::Leaving).filter(has_left);
    let changes = converged
        .map(|(node, member)| MemberChange::MarkConverged { node, generation: member.generation })
        .chain(removed.map(MemberChange::Remove));
    changes.map(MetadataCommand::Members).collect()
}

/// Returns whether the leader of the metadata has anything to do, if the metadata are current.
pub(super) fn is_metadata_converging(metadata: &ClusterMetadata, membership: &Membership) -> bool {
    let step = |desired: DesiredMembers| desired.next_step(membership, &Observed::default());
    desired_members(metadata, GroupId::METADATA).map(step) != Some(Step::Done)
        || !done_changes(metadata, GroupId::METADATA, membership).is_empty()
}

/// Why the members of a group cannot be changed now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Blocker {
    #[error("the metadata have no leader")]
    NoMetadataLeader,
    #[error("a majority of the replicas does not answer")]
    NoMajority,
    #[error("{0} does not answer, or does not run the group")]
    NotRunning(ServerId),
    #[error("its state has failed, so {0} may not get a copy of it")]
    StateMachineFailed(ServerId),
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Reply(#[from] UndecodableReply),
    #[error("{}", .0.iter().map(Self::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<Self>),
}

/// Changes the membership of the group that `replica` leads.
pub(super) struct MembershipTask<'a> {
    metadata: &'a MetadataStore,
    peers: &'a Peers,
    config: &'a GroupConfig,
    replica: Arc<Replica>,
    /// The entry that each learner must receive and apply before it is promoted.
    targets: BTreeMap<NodeId, LogIndex>,
    /// For a vote on the metadata, a server must also catch up in all its other groups.
    catch_ups: BTreeMap<NodeId, CatchUp>,
}

impl<'a> MembershipTask<'a> {
    pub(super) fn new(
        MembershipController { metadata, replicas, peers, .. }: &'a MembershipController,
        replica: Arc<Replica>,
    ) -> Self {
        Self {
            metadata,
            peers,
            config: replicas.config(),
            replica,
            targets: BTreeMap::new(),
            catch_ups: BTreeMap::new(),
        }
    }

    /// Takes steps until there is nothing more to do for this leader. Returns the reason if it cannot go on
    /// now.
    pub(super) async fn run(mut self) -> Result<(), Blocker> {
        let mut backoff = BackoffRange::OPERATION.start();
        loop {
            let Some((status, desired, done)) = self.read_current().await? else { return Ok(()) };
            if !done.is_empty() {
                self.record(&status.membership, &done).await?;
                continue;
            }
            let (step, problems) = self.plan(&desired, &status).await;
            // The probes take time. A server that was removed meanwhile has no groups left to catch up in.
            if desired_members(&self.metadata.snapshot(), self.replica.group) != Some(desired) {
                continue;
            }
            match step {
                Step::Change { voters, learners } => {
                    self.change(&status.membership, &voters, &learners).await?;
                    backoff.reset();
                }
                Step::Wait => sleep(backoff.next()).await,
                Step::Blocked => return Err(Blocker::Several(problems)),
                Step::Done => return Ok(()),
            }
        }
    }

    /// Returns the status of the leader, the desired members, and what to record in the metadata. `None` if
    /// the replica does not lead, or the group was removed.
    ///
    /// The metadata are read after this replica became the leader, and before a majority confirms that it
    /// still is. So no later leader works with older metadata, and no earlier one can commit another change.
    async fn read_current(&self) -> Result<Option<(Status, DesiredMembers, Vec<MetadataCommand>)>, Blocker> {
        let node = &self.replica.node;
        let group = self.replica.group;
        let before = node.status().core;
        if !self.replica.leads() {
            return Ok(None);
        }
        if !self.metadata.sync().await {
            return Err(Blocker::NoMetadataLeader);
        }
        let found = {
            let metadata = self.metadata.snapshot();
            desired_members(&metadata, group)
                .map(|desired| (desired, done_changes(&metadata, group, &before.membership)))
        };
        result_of(timeout(RESPONSE_TIMEOUT, self.replica.read_barrier()).await)?;
        let after = node.status().core;
        if after.role != StateRole::Leader || after.hard_state.term != before.hard_state.term {
            return Ok(None);
        }
        // A new leader may only now have applied a change of its predecessor.
        let is_unchanged = after.membership == before.membership;
        Ok(found.map(|(desired, done)| (after, desired, if is_unchanged { done } else { Vec::new() })))
    }

    /// Asks the replicas whether they are running, until it is clear what to do. Also returns what is wrong
    /// with them.
    async fn plan(&mut self, desired: &DesiredMembers, status: &Status) -> (Step, Vec<Blocker>) {
        let membership = &status.membership;
        let mut observed = Observed::default();
        let mut problems = Vec::new();
        let mut has_log = BTreeSet::new();
        for (node, progress) in status.progress.iter().filter(|(node, _)| membership.learners.contains(node))
        {
            let target = *self.targets.entry(*node).or_insert(status.last_index);
            if progress.matched >= target
                && progress.matched.0.saturating_add(LAG_MAX) >= status.hard_state.commit.0
            {
                has_log.insert(*node);
            }
        }
        let is_clear = |observed: &Observed| {
            matches!(desired.next_step(membership, observed), Step::Change { .. } | Step::Done)
        };
        if !is_clear(&observed) {
            // A read replica that is down must not delay anything.
            let mut catch_ups = BTreeMap::new();
            for node in desired.wanted().chain(membership.voters.nodes()) {
                catch_ups.entry(node).or_insert(self.catch_ups.remove(&node).unwrap_or_default());
            }
            let probes = catch_ups
                .iter_mut()
                .map(|(node, catch_up)| self.probe(*node, membership, has_log.contains(node), catch_up));
            any(probes, |probed| {
                match probed {
                    Ok((node, has_caught_up)) => {
                        observed.running.insert(node);
                        if has_caught_up {
                            observed.caught_up.insert(node);
                        }
                    }
                    Err(problem) => problems.push(problem),
                }
                is_clear(&observed)
            })
            .await;
            self.catch_ups = catch_ups;
        }
        let step = desired.next_step(membership, &observed);
        if self.replica.failed_at().is_none() || !matches!(step, Step::Wait | Step::Blocked) {
            return (step, problems);
        }
        // A failed state makes no snapshots, so a new replica may have to wait until the command is skipped.
        // That needs the promise of every member, so those that are leaving and down go without their
        // successors.
        let lacking = desired
            .wanted()
            .filter(|node| observed.running.contains(node) && !membership.voters.contains(*node));
        problems.extend(lacking.map(|node| Blocker::StateMachineFailed(ServerId::of(node))));
        match desired.without_waiting(membership, &observed).next_step(membership, &observed) {
            step @ Step::Change { .. } => (step, problems),
            Step::Wait | Step::Blocked | Step::Done => (Step::Blocked, problems),
        }
    }

    /// Returns `node` if it is running, and may be a voter. Also returns whether it has caught up, if it
    /// `has_log`.
    async fn probe(
        &self,
        node: NodeId,
        membership: &Membership,
        has_log: bool,
        catch_up: &mut CatchUp,
    ) -> Result<(NodeId, bool), Blocker> {
        let group = self.replica.group;
        if !self.peers.is_running(group, ServerId::of(node)).await {
            return Err(Blocker::NotRunning(ServerId::of(node)));
        }
        // The placement table has chosen the server without knowing its program.
        if !membership.voters.contains(node) && self.replica.state_version() > 1 {
            check_version(self.peers, group, &[self.replica.id()], ServerId::of(node)).await?;
        }
        Ok((node, has_log && self.has_applied(node, catch_up).await))
    }

    /// Returns whether a learner that has received the log has also applied it.
    async fn has_applied(&self, node: NodeId, catch_up: &mut CatchUp) -> bool {
        let group = self.replica.group;
        if group == GroupId::METADATA {
            return catch_up
                .blocker(self.metadata, self.peers, self.config, ServerId::of(node))
                .await
                .is_none();
        }
        let status = self.peers.call(ServerId::of(node), rpc::GetReplicaStatus(group), PROBE_TIMEOUT).await;
        let applied = status.ok().map(|status| status.applied);
        self.replica.failed_at().is_some() || applied.as_ref() >= self.targets.get(&node)
    }

    /// Changes the membership, and waits until that is settled.
    async fn change(&self, from: &Membership, voters: &[NodeId], learners: &[NodeId]) -> Result<(), Blocker> {
        debug_assert!(!voters.is_empty() && !learners.iter().any(|learner| voters.contains(learner)));
        debug_assert!(voters.iter().all(|voter| from.contains(*voter)), "a voter is first a learner");
        result_of(Some(self.replica.node.replace_membership(from, voters, learners).await)).map(drop)
    }

    /// Records in the metadata what the group has achieved, as soon as any majority of its voters knows the
    /// membership.
    async fn record(&self, membership: &Membership, commands: &[MetadataCommand]) -> Result<(), Blocker> {
        let voters = membership.voters.incoming.nodes();
        let settled = self.replica.node.replace_membership(membership, voters, &membership.learners);
        result_of(timeout(RESPONSE_TIMEOUT, settled).await)?;
        result_of(timeout(RESPONSE_TIMEOUT, self.metadata.propose(commands)).await)??;
        Ok(())
    }
}

/// Returns the result of a request. `None` stands for a timeout.
fn result_of<T>(outcome: Option<Outcome<T>>) -> Result<T, Blocker> {
    Ok(outcome.ok_or(Blocker::NoMajority)?.into_result()?)
}
