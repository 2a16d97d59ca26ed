//! The task that a group's leader runs to reach the desired Raft membership and record the result in the
//! metadata. Used for all groups, including the metadata group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    catch_up::CatchUp,
    plan::{Observed, Step},
};
use crate::{
    cluster::upgrade::{UnsupportedVersion, check_version},
    consensus::{LogIndex, Membership, NodeId, StateRole, Status},
    group::GroupId,
    metadata::{
        ClusterMetadata, DesiredMembers, GroupChange, Member, MemberChange, MemberState, MetadataCommand,
        ServerId,
    },
    node::{Outcome, RequestError, internals::HandleExt as _},
    protocol::rpc,
    replica::{GroupConfig, Replica},
    services::{MetadataStore, PROBE_TIMEOUT, Peers, RESPONSE_TIMEOUT, UndecodableReply},
    task::{any, sleep, timeout},
    util::backoff::BackoffRange,
};

/// A learner that lags by more committed entries than this is not promoted, because it could delay commits.
const LAG_MAX: u64 = 4_096;

/// Returns the metadata commands that mark pending changes as complete, for those changes that `membership`
/// already reflects.
fn done_changes(metadata: &ClusterMetadata, group: GroupId, membership: &Membership) -> Vec<MetadataCommand> {
    if let Some(placement) = metadata.groups.group(group) {
        let is_done = !placement.is_converged && *membership == placement.desired_membership();
        let command = GroupChange::MarkConverged { group, generation: placement.generation };
        return is_done.then_some(MetadataCommand::Groups(command)).into_iter().collect();
    }
    if group != GroupId::METADATA || membership.voters.is_joint() {
        return Vec::new();
    }
    // No membership change marks the end of a learner's join, so `check_join` completes it.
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

/// Returns whether the metadata leader has pending work, assuming that `metadata` is up to date.
pub(super) fn is_metadata_converging(metadata: &ClusterMetadata, membership: &Membership) -> bool {
    let step = |desired: DesiredMembers| desired.next_step(membership, &Observed::default());
    metadata.desired_members(GroupId::METADATA).map(step) != Some(Step::Done)
        || !done_changes(metadata, GroupId::METADATA, membership).is_empty()
}

/// Why a membership change is currently blocked.
#[derive(Debug, thiserror::Error)]
pub(super) enum Blocker {
    #[error("the metadata group has no leader")]
    NoMetadataLeader,
    #[error("a majority of the replicas is not responding")]
    NoMajority,
    #[error("{0} is not responding or is not running the group")]
    NotRunning(ServerId),
    #[error("the group's state machine has failed, so {0} may be unable to get a snapshot")]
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
    /// To become a metadata voter, a server must also catch up in all its other groups.
    catch_ups: BTreeMap<NodeId, CatchUp>,
}

impl<'a> MembershipTask<'a> {
    pub(super) fn new(
        metadata: &'a MetadataStore,
        peers: &'a Peers,
        config: &'a GroupConfig,
        replica: Arc<Replica>,
    ) -> Self {
        Self { metadata, peers, config, replica, targets: BTreeMap::new(), catch_ups: BTreeMap::new() }
    }

    /// Runs steps until this leader has nothing left to do, or returns what is blocking it.
    pub(super) async fn run(mut self) -> Result<(), Blocker> {
        let mut backoff = BackoffRange::OPERATION.start();
        loop {
            let Some((status, desired, done)) = self.read_current().await? else { return Ok(()) };
            if !done.is_empty() {
                self.record(&status.membership, &done).await?;
                continue;
            }
            let (step, problems) = self.plan(&desired, &status).await;
            // Replan if the desired members changed during the probes. A server that was removed meanwhile
            // has no groups left to catch up in, so it would wrongly appear caught up.
            if self.metadata.snapshot().desired_members(self.replica.group) != Some(desired) {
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

    /// Returns the leader's status, the desired members, and the commands to record in the metadata. Returns
    /// `None` if the replica is not the leader or the group was removed.
    ///
    /// The metadata is read after this replica became the leader and before a majority confirms its
    /// leadership. As a result, no later leader acts on older metadata, and no earlier leader can commit
    /// another change.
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
            metadata
                .desired_members(group)
                .map(|desired| (desired, done_changes(&metadata, group, &before.membership)))
        };
        result_of(timeout(RESPONSE_TIMEOUT, self.replica.read_barrier()).await)?;
        let after = node.status().core;
        if after.role != StateRole::Leader || after.hard_state.term != before.hard_state.term {
            return Ok(None);
        }
        // If the membership has changed, `done` is stale. This can happen because a new leader may have only
        // just applied a membership change from the previous leader.
        let is_unchanged = after.membership == before.membership;
        Ok(found.map(|(desired, done)| (after, desired, if is_unchanged { done } else { Vec::new() })))
    }

    /// Probes the replicas until the next step is known. Also returns the problems found.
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
            // Probe only current and future voters, so that a read replica that is down delays nothing.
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
        // A failed state machine takes no snapshots, so a new replica may have to wait until the command is
        // skipped. Skipping requires a promise from every member, so outgoing voters that are down are
        // removed without waiting for their replacements.
        let lacking = desired
            .wanted()
            .filter(|node| observed.running.contains(node) && !membership.voters.contains(*node));
        problems.extend(lacking.map(|node| Blocker::StateMachineFailed(ServerId::of(node))));
        match desired.without_waiting(membership, &observed).next_step(membership, &observed) {
            step @ Step::Change { .. } => (step, problems),
            Step::Wait | Step::Blocked | Step::Done => (Step::Blocked, problems),
        }
    }

    /// Checks that `node` is running and eligible to vote. Returns the node and whether it has caught up. It
    /// counts as caught up only if it has received the log (`has_log`) and applied it.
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
        // Check the version here, because the placement table chose the server without knowing which versions
        // its application supports.
        if !membership.voters.contains(node) && self.replica.state_version() > 1 {
            check_version(self.peers, group, &[self.replica.id()], ServerId::of(node)).await?;
        }
        Ok((node, has_log && self.has_applied(node, catch_up).await))
    }

    /// Returns whether a learner that has received the log has also applied it. Outside the metadata group,
    /// this check is waived if the leader's state machine has failed.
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

    /// Changes the membership and waits until the change is settled.
    async fn change(&self, from: &Membership, voters: &[NodeId], learners: &[NodeId]) -> Result<(), Blocker> {
        debug_assert!(!voters.is_empty() && !learners.iter().any(|learner| voters.contains(learner)));
        debug_assert!(
            voters.iter().all(|voter| from.contains(*voter)),
            "a new voter must be a learner first"
        );
        result_of(Some(self.replica.node.replace_membership(from, voters, learners).await)).map(drop)
    }

    /// Records completed changes in the metadata, after waiting until every majority of the group's voters
    /// includes one that knows the membership.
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
