//! Decides whether a server has caught up, so that its join or its promotion may end.
//!
//! Before it votes, the server must have restored and applied all its groups. As in the thesis (§4.2.1), this
//! is measured in rounds: in each, it must apply what was committed when the round began. A group that has
//! failed or lost its majority on the other servers is not awaited, because it may never send its state.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    admin::{Unhealthy, VoterHealth, rpc},
    cluster::{PROBE_TIMEOUT, Peers},
    env::Instant,
    group::GroupId,
    metadata::{ClusterMetadata, Member, ServerId},
    protocol::ReplicaProgress,
    replica::{GroupConfig, MetadataCache},
};

/// A round that takes less than this is the last one.
const SHORT_ROUND: Duration = Duration::from_secs(3);

/// The round with this number is the last one too. If the states are busy all the time, rounds never get
/// shorter.
const ROUNDS_MAX: u32 = 3;

/// A group is still awaited until it has been unavailable for so many election timeouts. It may only be
/// electing a leader.
const UNAVAILABLE_TIMEOUTS: u32 = 10;

/// The progress of one server that is catching up.
#[derive(Default)]
pub(in crate::cluster) struct CatchUp {
    /// The number of rounds that have ended, and the start of the current one.
    rounds: u32,
    round_start: Option<Instant>,
    /// The entry of each group that the server must apply in this round.
    targets: BTreeMap<GroupId, u64>,
    unavailable_since: BTreeMap<GroupId, Instant>,
}

impl CatchUp {
    /// Asks all servers how far they have got. Returns why `server` has not caught up yet.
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
        // These come last, because a server that is down may have delayed the other answers.
        let status = peers.call(server, rpc::GetServerStatus, PROBE_TIMEOUT).await;
        let (Ok(status), Ok(own)) = (status, peers.call(server, request, PROBE_TIMEOUT).await) else {
            self.unavailable_since.clear();
            return Some(format!(
                "{server} does not answer: check that it is running. To give up, remove it, or demote it if it is being promoted"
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
                    unavailable = Some(format!("{server} waits a moment for {}", metadata.describe(group)));
                }
                continue;
            };
            self.unavailable_since.remove(&group);
            let target = *self.targets.entry(group).or_insert(committed);
            match health.problem(server.node_id(), &metadata.name_of(group)) {
                Some(problem) if problem.is_fault() => {
                    // The targets will be out of date when the fault has ended.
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
        (!is_last).then(|| format!("{server} must apply the latest entries"))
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

/// Returns the commit index of a group, unless the group has no leader with a majority, or no state that
/// works.
fn commit_index<'a>(mut replicas: impl Iterator<Item = &'a ReplicaProgress> + Clone) -> Option<u64> {
    let committed = replicas.clone().filter_map(|replica| replica.committed).max()?;
    // A new leader is about to commit its first entry.
    replicas.any(|replica| replica.has_quorum).then_some(committed.max(1))
}
