//! Moves leadership to the servers with the highest [priority](crate::ServerBuilder::leader_priority).
//!
//! Elections favor these servers, but another one wins if they are down or lack the newest entries. So
//! a leader monitors higher-priority voters and transfers leadership (thesis §3.10) to one that has been
//! healthy and caught up for a while. The required time doubles with each attempt, so a server that keeps
//! crashing, or keeps giving up leadership because it is slow, soon has to stay healthy for minutes before it
//! is tried again.
//!
//! A voter other than the replaced leader did not cause the leader change, and was probably only a few entries
//! behind. Its uptime since the last attempt counts as healthy time, so it takes over once it has caught up.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use crate::{
    admin::VoterHealth,
    consensus::NodeId,
    env::Instant,
    group::{GroupId, server_of},
    metadata::ServerId,
    protocol::rpc,
    replica::Replicas,
    services::{CHECK_INTERVAL, MetadataStore, PROBE_TIMEOUT, Peers, Services, Ticker},
    task::{block_on_timeout, join_all, sleep},
    util::backoff::BackoffRange,
};

/// Minimum and maximum time a candidate must stay ready before leadership is transferred to it.
const BACKOFF: BackoffRange = BackoffRange { min: Duration::from_secs(5), max: Duration::from_secs(320) };

/// A replica's backoff is reset once it has not been a candidate for this long.
const BACKOFF_RESET: Duration = Duration::from_secs(1_800);

/// Maximum lag of a transfer target during shutdown.
const STOP_LAG: Duration = Duration::from_millis(100);

/// How long shutdown waits for leadership transfers, including the [`STOP_LAG`].
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

const _: () =
    assert!(2 * STOP_LAG.as_millis() < STOP_TIMEOUT.as_millis(), "the transfers need most of the time");

/// Transfers group leadership to preferred servers.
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
    /// Uptime of the candidate's server, if the check found it healthy and caught up.
    ready_uptime: Option<Duration>,
    /// Whether the leader replaced a voter other than the candidate.
    is_survivor: bool,
}

/// Per-candidate backoff state, kept by the leader.
struct TransferBackoff {
    checked: Instant,
    /// How long the candidate has been continuously ready while this server was the leader.
    ready_for: Duration,
    backoff: Duration,
    last_attempt: Option<Instant>,
}

impl PriorityController {
    pub(crate) fn new(services: &Services) -> Self {
        let Services { metadata, replicas, peers, .. } = services.clone();
        Self { metadata, replicas, peers }
    }

    /// Checks the preferred voters periodically. A voter counts as caught up if it has applied everything that
    /// its leader had applied one interval earlier.
    pub(crate) async fn run(&self, ticker: &Ticker) {
        let mut histories = BTreeMap::new();
        loop {
            let mut candidates = self.candidates(self.metadata.priority);
            ticker.tick_after(CHECK_INTERVAL).await;
            self.add_survivors(&mut candidates);
            let mut candidates = self.check(candidates).await;
            let now = Instant::now();
            candidates.retain(|candidate| {
                let new = TransferBackoff::new(now);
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

    /// Transfers leadership to preferred servers before shutdown. The remaining groups choose successors as
    /// usual.
    pub(crate) fn transfer_before_shutdown(&self) {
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

    /// Adds the candidates of groups that have failed over to this server since `candidates` were listed, so
    /// that they need not wait for another interval.
    fn add_survivors(&self, candidates: &mut BTreeMap<ServerId, Vec<Candidate>>) {
        for (server, current) in self.candidates(self.metadata.priority) {
            let listed = candidates.get(&server).into_iter().flatten();
            let listed: BTreeSet<_> = listed.map(|candidate| candidate.group).collect();
            for candidate in current {
                if candidate.is_survivor && !listed.contains(&candidate.group) {
                    candidates.entry(server).or_default().push(candidate);
                }
            }
        }
    }

    /// Returns the remote voters whose priority exceeds `above`, for all groups that this server leads.
    fn candidates(&self, above: u32) -> BTreeMap<ServerId, Vec<Candidate>> {
        let metadata = self.metadata.snapshot();
        let mut candidates = BTreeMap::<_, Vec<_>>::new();
        for (server, member) in metadata.members.iter() {
            if member.priority <= above || !member.is_voter() || server == self.metadata.server {
                continue;
            }
            for replica in self.replicas.all().iter().filter(|replica| replica.leads()) {
                let desired = metadata.desired_members(replica.group).unwrap_or_default();
                if let Some(node) = desired.wanted().find(|node| ServerId::of(*node) == server) {
                    let replaced = replica.node.status().core.replaced_leader;
                    candidates.entry(server).or_default().push(Candidate {
                        group: replica.group,
                        node,
                        priority: member.priority,
                        applied: replica.node.last_applied().0,
                        ready_uptime: None,
                        is_survivor: replaced.is_some_and(|replaced| replaced != node),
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
        // A server that failed before the election would delay the check of the others by the probe timeout.
        if !candidates.iter().any(|candidate| self.has_responded(candidate)) {
            return None;
        }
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

    /// Whether the candidate has acknowledged an entry since this server became the leader.
    fn has_responded(&self, candidate: &Candidate) -> bool {
        let Some(replica) = self.replicas.get(candidate.group) else { return false };
        let progress = replica.node.status().core.progress;
        progress.iter().any(|(node, progress)| *node == candidate.node && progress.matched.0 > 0)
    }

    /// Attempts one leadership transfer per group, to its best ready candidate.
    async fn transfer(&self, mut candidates: Vec<Candidate>) {
        candidates.retain(|candidate| candidate.ready_uptime.is_some());
        // Break ties by group ID, which spreads the leaders of many groups roughly evenly.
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
    const fn new(now: Instant) -> Self {
        Self { checked: now, ready_for: Duration::ZERO, backoff: BACKOFF.min, last_attempt: None }
    }

    /// Records the result of a check. Returns whether a transfer attempt is due.
    fn update(&mut self, candidate: &Candidate, now: Instant) -> bool {
        self.checked = now;
        // Cap the ready time at the server's uptime, because the server may have restarted between checks.
        let uptime = candidate.ready_uptime.unwrap_or_default();
        self.ready_for = uptime.min(self.ready_for + CHECK_INTERVAL);
        let since_attempt = self.last_attempt.map_or(Duration::MAX, |attempt| now - attempt);
        let healthy_for = if candidate.is_survivor { uptime.min(since_attempt) } else { self.ready_for };
        let is_due = healthy_for >= self.backoff;
        if is_due {
            self.last_attempt = Some(now);
            self.ready_for = Duration::ZERO;
            self.backoff = (2 * self.backoff).min(BACKOFF.max);
        }
        is_due
    }
}
