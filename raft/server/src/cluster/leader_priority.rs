//! Moves leadership to the servers with the highest [priority](crate::ServerBuilder::leader_priority).
//!
//! Elections ignore priorities, so a preferred server that is down or cut off delays none. Instead, a leader
//! watches the voters with a higher priority than its own, and transfers its leadership (thesis §3.10) to one
//! that has been healthy and current for a while. That time doubles with each attempt. So a server that keeps
//! crashing, or that keeps handing over because it is slow, is soon tried only after minutes of health.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{MetadataStore, PROBE_TIMEOUT, Peers, membership::desired_members};
use crate::{
    admin::{VoterHealth, rpc},
    consensus::NodeId,
    env::Instant,
    group::{GroupId, server_of},
    metadata::ServerId,
    replica::Replicas,
    task::{block_on_timeout, join_all, sleep},
    util::backoff::BackoffRange,
};

/// The time between two checks. A replica is current if it is no further behind its leader than this.
const INTERVAL: Duration = Duration::from_secs(1);

/// The shortest and the longest time for which a candidate must be ready before it gets the leadership.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_secs(5), max: Duration::from_secs(320) };

/// The backoff of a replica is forgotten when it has been no candidate for this time.
const BACKOFF_RESET: Duration = Duration::from_secs(1_800);

/// How far behind the successor of a server that stops may be, and how long the stop waits for it in all.
const STOP_LAG: Duration = Duration::from_millis(100);
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Transfers the leadership of groups to preferred servers.
#[derive(Clone)]
pub(crate) struct PriorityController {
    metadata: Arc<MetadataStore>,
    replicas: Arc<Replicas>,
    peers: Arc<Peers>,
}

/// A preferred voter of a group that this server leads.
struct Candidate {
    group: GroupId,
    node: NodeId,
    priority: u32,
    /// The last entry that the leader had applied before the check.
    applied: u64,
    /// The uptime of its server, if the check has found it healthy and current.
    ready_uptime: Option<Duration>,
}

/// What a leader remembers about a candidate.
struct TransferBackoff {
    checked: Instant,
    /// For how long it has been ready in every check, while this server has led.
    ready_for: Duration,
    backoff: Duration,
}

impl PriorityController {
    pub(crate) fn new(metadata: &Arc<MetadataStore>, replicas: &Arc<Replicas>, peers: &Arc<Peers>) -> Self {
        Self { metadata: Arc::clone(metadata), replicas: Arc::clone(replicas), peers: Arc::clone(peers) }
    }

    pub(crate) async fn run(self) {
        let mut histories = BTreeMap::new();
        loop {
            let candidates = self.candidates(self.metadata.priority);
            sleep(INTERVAL).await;
            let mut candidates = self.check(candidates).await;
            let now = Instant::now();
            candidates.retain(|candidate| {
                let new = TransferBackoff { checked: now, ready_for: Duration::ZERO, backoff: BACKOFF.min };
                histories.entry((candidate.group, candidate.node)).or_insert(new).update(candidate, now)
            });
            histories.retain(|_, history| {
                if history.checked < now {
                    history.ready_for = Duration::ZERO;
                }
                now < history.checked + BACKOFF_RESET
            });
            self.transfer(candidates).await;
        }
    }

    /// Lets preferred servers succeed this one, which stops. The remaining groups choose successors as usual.
    pub(crate) fn hand_over(self) {
        let members = &self.metadata.snapshot().members;
        let others = members.iter().filter(|(server, it)| it.is_voter() && *server != self.metadata.server);
        let candidates = self.candidates(others.map(|(_, it)| it.priority).min().unwrap_or(u32::MAX));
        if candidates.is_empty() {
            return;
        }
        let attempt = async {
            sleep(STOP_LAG).await;
            self.transfer(self.check(candidates).await).await;
        };
        block_on_timeout(attempt, STOP_TIMEOUT);
    }

    /// Returns the voters on other servers with a priority `above` this one, in the groups that this one
    /// leads.
    fn candidates(&self, above: u32) -> BTreeMap<ServerId, Vec<Candidate>> {
        let metadata = self.metadata.snapshot();
        let mut candidates = BTreeMap::<_, Vec<_>>::new();
        for (server, member) in metadata.members.iter() {
            if member.priority <= above || !member.is_voter() || server == self.metadata.server {
                continue;
            }
            for replica in self.replicas.all().iter().filter(|replica| replica.leads()) {
                let desired = desired_members(&metadata, replica.group).unwrap_or_default();
                if let Some(node) = desired.wanted().find(|node| ServerId::of(*node) == server) {
                    candidates.entry(server).or_default().push(Candidate {
                        group: replica.group,
                        node,
                        priority: member.priority,
                        applied: replica.node.last_applied().0,
                        ready_uptime: None,
                    });
                }
            }
        }
        candidates
    }

    /// Asks the servers which of their candidates are ready.
    async fn check(&self, mut candidates: BTreeMap<ServerId, Vec<Candidate>>) -> Vec<Candidate> {
        join_all(candidates.iter_mut().map(|(server, own)| self.check_server(*server, own))).await;
        candidates.into_values().flatten().collect()
    }

    async fn check_server(&self, server: ServerId, candidates: &mut [Candidate]) -> Option<()> {
        let groups = candidates.iter().map(|candidate| candidate.group).collect();
        let progress = self.peers.call(server, rpc::GetProgress(groups), PROBE_TIMEOUT).await.ok()?;
        let status = self.peers.call(server, rpc::GetServerStatus, PROBE_TIMEOUT).await.ok()?;
        let uptime = Duration::from_millis(status.uptime_ms);
        let connected = status.connected.clone();
        let reaches = |node| ServerId::of(node) == server || connected.contains(&server_of(node));
        let statuses = [(status.id, status)].into();
        let health = VoterHealth::new(&statuses);
        for (candidate, progress) in candidates.iter_mut().zip(progress) {
            let problem = health.problem(server.node_id(), &self.metadata.name_of(candidate.group));
            let Some(replica) = self.replicas.get(candidate.group) else { continue };
            let voters = replica.node.status().core.membership.voters;
            // A candidate that cannot win would leave the group without a leader for an election timeout.
            let can_win = voters.contains(candidate.node) && voters.is_quorum(reaches);
            if problem.is_none() && can_win && progress.applied >= candidate.applied {
                candidate.ready_uptime = Some(uptime);
            }
        }
        Some(())
    }

    /// Makes one attempt in each group, with the best of its candidates that are ready.
    async fn transfer(&self, mut candidates: Vec<Candidate>) {
        candidates.retain(|candidate| candidate.ready_uptime.is_some());
        // The group decides among equal priorities, which spreads many groups roughly.
        candidates.sort_by_key(|it| (it.priority, ServerId::of(it.node).0 ^ u64::from(it.group.0)));
        let mut best = BTreeMap::new();
        best.extend(candidates.iter().map(|candidate| (candidate.group, candidate.node)));
        let transfer = |(group, to)| Some(self.replicas.get(group)?.node.transfer_leader(to));
        for attempt in best.into_iter().filter_map(transfer).collect::<Vec<_>>() {
            let _outcome = attempt.await;
        }
    }
}

impl TransferBackoff {
    /// Records a check. Returns whether an attempt is due.
    fn update(&mut self, candidate: &Candidate, now: Instant) -> bool {
        self.checked = now;
        // The uptime shows a restart between two checks.
        self.ready_for = candidate.ready_uptime.unwrap_or_default().min(self.ready_for + INTERVAL);
        let is_due = self.ready_for >= self.backoff;
        if is_due {
            self.ready_for = Duration::ZERO;
            self.backoff = (2 * self.backoff).min(BACKOFF.max);
        }
        is_due
    }
}
