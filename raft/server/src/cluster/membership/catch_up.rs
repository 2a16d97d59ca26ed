//! Decides whether a server has caught up enough to complete its join or promotion.
//!
//! Before it becomes a voter, a server must restore and apply all its groups. As in the thesis (§4.2.1),
//! progress is measured in rounds: in each round, the server must apply everything that was committed when
//! the round started. Groups that have failed or lost quorum on the other servers are skipped, because they
//! may never send their state.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    admin::{Unhealthy, VoterHealth},
    env::Instant,
    group::GroupId,
    metadata::{ClusterMetadata, Member, ServerId},
    protocol::{ReplicaProgress, rpc},
    replica::{GroupConfig, MetadataCache},
    services::{PROBE_TIMEOUT, Peers},
};

/// Catch-up is complete once a round takes less than this.
const SHORT_ROUND: Duration = Duration::from_secs(3);

/// Maximum number of catch-up rounds. If the state machines are constantly busy, rounds never get shorter.
const ROUNDS_MAX: u32 = 3;

/// Number of election timeouts to wait before skipping an unavailable group, which may just be electing a
/// leader.
const UNAVAILABLE_TIMEOUTS: u32 = 10;

/// The progress of one server that is catching up.
#[derive(Default)]
pub(crate) struct CatchUp {
    /// Number of completed rounds.
    rounds: u32,
    round_start: Option<Instant>,
    /// For each group, the index that the server must apply in this round.
    targets: BTreeMap<GroupId, u64>,
    unavailable_since: BTreeMap<GroupId, Instant>,
}

impl CatchUp {
    /// Polls all servers for their progress. Returns why `server` has not caught up, or `None` if it has.
    pub(in crate::cluster) async fn blocker(
        &mut self,
        metadata: &MetadataCache,
        peers: &Peers,
        config: &GroupConfig,
        server: ServerId,
    ) -> Option<String> {
        let snapshot = metadata.snapshot();
        let groups = awaited_groups(&snapshot, server);
        let request = rpc::GetProgress(groups.clone());
        let round_start = *self.round_start.get_or_insert_with(Instant::now);
        let answers =
            peers.call_all(snapshot.members.iter().map(|(id, _)| id), request.clone(), PROBE_TIMEOUT).await;
        // Query `server` last, because a peer that is down may have delayed the other responses.
        let status = peers.call(server, rpc::GetServerStatus, PROBE_TIMEOUT).await;
        let own = peers.call(server, request, PROBE_TIMEOUT).await;
        let (Ok(status), Ok(own)) = (status, own) else {
            self.unavailable_since.clear();
            return Some(format!(
                "{server} is not responding; if it cannot be started, remove it (or demote it if it is \
                 being promoted)"
            ));
        };
        let statuses = BTreeMap::from([(server.node_id(), status)]);
        let health = VoterHealth::new(&statuses);
        let election_timeout = config.node.tick.saturating_mul(config.raft.election_ticks);

        let mut behind = None;
        let mut unavailable = None;
        for (position, (group, ReplicaProgress { applied, .. })) in groups.into_iter().zip(own).enumerate() {
            let replicas = answers.values().filter_map(|answer| answer.get(position));
            let Some(committed) = commit_index(replicas) else {
                let since = self.unavailable_since.entry(group).or_insert_with(Instant::now);
                if since.elapsed() / UNAVAILABLE_TIMEOUTS < election_timeout {
                    unavailable = Some(format!(
                        "{server} is waiting for {} to become available",
                        metadata.describe(group)
                    ));
                }
                continue;
            };
            self.unavailable_since.remove(&group);
            let target = *self.targets.entry(group).or_insert(committed);
            match health.problem(server.node_id(), &metadata.name_of(group)) {
                Some(problem) if problem.is_fault() => {
                    // Restart the catch-up, because the targets will be stale by the time the fault clears.
                    *self = Self::default();
                    return Some(format!("{server} {problem}"));
                }
                _ if applied >= target || behind.is_some() => {}
                Some(problem @ Unhealthy::Condition(_)) => behind = Some(format!("{server} {problem}")),
                _ => {
                    let group = metadata.describe(group);
                    behind = Some(format!("{server} has applied {applied} of {target} entries of {group}"));
                }
            }
        }
        if behind.is_some() || unavailable.is_some() {
            return behind.or(unavailable);
        }
        self.rounds += 1;
        self.round_start = None;
        self.targets.clear();
        let is_last = round_start.elapsed() < SHORT_ROUND || self.rounds >= ROUNDS_MAX;
        (!is_last).then(|| format!("{server} has not applied the latest entries yet"))
    }
}

/// Returns the groups in which a server must catch up. Nothing depends on a read replica, so it only needs
/// the metadata.
fn awaited_groups(metadata: &ClusterMetadata, server: ServerId) -> Vec<GroupId> {
    let mut groups = vec![GroupId::METADATA];
    if metadata.members.get(server).is_some_and(Member::awaits_vote) {
        let own = metadata.groups.groups().filter(|(_, placement)| placement.has_learner_on(server));
        groups.extend(own.map(|(group, _)| group));
    }
    groups
}

/// Returns a group's commit index, or `None` if it has no leader with a quorum or no working state machine.
fn commit_index<'a>(mut replicas: impl Iterator<Item = &'a ReplicaProgress> + Clone) -> Option<u64> {
    let committed = replicas.clone().filter_map(|replica| replica.committed).max()?;
    // Return at least 1, because a new leader is about to commit its first entry.
    replicas.any(|replica| replica.has_quorum).then_some(committed.max(1))
}
