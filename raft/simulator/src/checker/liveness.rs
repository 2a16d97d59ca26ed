//! Checks liveness: a cluster that is able to make progress does so, even while some nodes are affected by faults.
//!
//! Two things are guaranteed while nothing changes that they depend on:
//!
//! - **A leader.** Take the nodes that are running, have an intact disk, and can reach each other. If they are a
//!   majority of the membership that was last reported to operators, and of every later membership that may be in
//!   force, then one of them becomes leader and commits entries.
//! - **Catching up.** If the log of one of these nodes is behind the leader's, it gets closer to it.
//!
//! Each of them has a time limit. The time starts again whenever a fault begins or ends, a process starts or stops, an
//! unexpected message arrives, or the membership changes. The limit is long enough for a correct cluster with very bad
//! luck, see [`Bounds`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    Checker,
    invariants::{CATCHING_UP, LEADER_IN_TIME},
    memberships::is_quorum,
};
use crate::{
    plan::{Action, Plan, Planned},
    violation::{BrokenGuarantee, ensure},
};
use quorate::{EntryId, LogIndex, NodeId, Term};

/// The nodes that are able to make progress at the moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Reachability {
    /// The nodes that are running, have an intact disk, and can reach each other.
    pub(crate) able: BTreeSet<NodeId>,
    /// Nodes that can reach them too, but whose disks were restored from an old backup. They do not vote, but they
    /// catch up.
    pub(crate) restored: BTreeSet<NodeId>,
    /// The rate of the slowest clock among them, as its difference from the true rate in millionths.
    pub(crate) slowest: i32,
}

/// The last known progress of the cluster.
pub(super) struct Progress {
    bounds: Bounds,
    reach: Option<Reachability>,
    /// How many memberships there were, and the position of the one that was last reported.
    memberships: (usize, usize),
    /// When there was last a leader that commits entries, or since when one is possible.
    led: Duration,
    leader: Option<(NodeId, Term)>,
    waiting: BTreeMap<NodeId, Waiting>,
}

/// A follower that is behind its leader.
struct Waiting {
    /// The entry that it must have before it counts as caught up.
    goal: EntryId,
    /// How far it was: the last entry of its log, the entry before the first one, and its commit index.
    seen: (EntryId, EntryId, LogIndex),
    /// Since when it has not moved.
    since: Duration,
}

/// How long progress may take, in true time.
struct Bounds {
    /// The shortest election timeout.
    timeout: Duration,
    /// The longest time for a message and its answer, with a write on both sides.
    exchange: Duration,
    /// The longest time until a lost message is noticed, sent again, and answered.
    retry: Duration,
    /// How often a message has to be sent until it arrives, with bad luck.
    retries: u32,
    /// How long a snapshot takes, and how long a leader waits before it sends a lost one again.
    snapshot: Duration,
    /// Some states are durable by themselves. Then a leader makes a snapshot whenever a follower needs one.
    makes_snapshots: bool,
    /// The longest time until a node notices that its disk has free space again. Until then, its writes wait.
    full_disk: Duration,
    pre_vote: bool,
    /// The state machines block their nodes for so long that leaders are lost again and again. In that case, nothing is
    /// guaranteed.
    is_held_up: bool,
}

/// The probability of a false alarm each time that a whole time limit passes. That does not happen often.
const FALSE_ALARM_PROBABILITY: f64 = 1e-7;
/// How many of a thousand elections fail although no message is lost, because several nodes campaign at once and split
/// the votes.
const SPLIT: u32 = 300;

/// The number of ticks after which a node with a full disk tries again at the latest.
const FULL_DISK_TICKS: u32 = 64;

/// If the queue of a node is smaller than this, it drops some messages.
const FEW_MESSAGES: usize = 100;

/// Returns how many attempts are necessary with bad luck until one succeeds, if `failing` of a thousand fail.
fn attempts(failing: u32) -> u32 {
    let failing = f64::from(failing.min(900)) / 1000.0;
    let mut all_fail = failing;
    let mut count = 1;
    while all_fail > FALSE_ALARM_PROBABILITY {
        all_fail *= failing;
        count += 1;
    }
    count
}

impl Bounds {
    fn of(plan: &Plan) -> Self {
        let (nodes, network) = (&plan.nodes, &plan.network);
        // If the state machine runs on the thread of the main loop, it blocks the node.
        let Plan { machines, .. } = plan;
        let machine =
            if nodes.applies_in_line() { machines.applying + machines.copying } else { Duration::ZERO };
        let exchange = (network.delay_max + plan.disks.sync_max + machine) * 2;
        // After two answered heartbeats, the leader considers an append lost. The next heartbeat begins a probe, and
        // the one after that repeats the probe if it was lost.
        let heartbeat = nodes.tick * nodes.heartbeat_ticks;
        let fills_disk = |planned: &Planned| matches!(planned.action, Action::FillDisk { .. });
        let full_disk = if plan.actions.iter().any(fills_disk) { FULL_DISK_TICKS } else { 0 };
        Self {
            timeout: nodes.tick * (nodes.election_ticks + 1),
            retry: heartbeat * 4 + exchange,
            retries: attempts(Self::failing(plan)),
            exchange,
            snapshot: nodes.tick * nodes.snapshot_ticks + network.transit_time(plan.machines.snapshot_bytes),
            makes_snapshots: machines.durable != 0,
            full_disk: nodes.tick * full_disk,
            pre_vote: nodes.pre_vote,
            is_held_up: nodes.applies_in_line() && plan.machines.copying * 4 > nodes.election_timeout(),
        }
    }

    /// Returns how many of a thousand exchanges fail. An exchange has two messages with their answers. If a message is
    /// corrupted, the connection breaks, and all other messages on it are lost too.
    fn failing(plan: &Plan) -> u32 {
        let network = &plan.network;
        // A node with a short queue drops messages when it is busy.
        let dropped = if plan.nodes.max_pending_messages < FEW_MESSAGES { 25 } else { 0 };
        (network.lost + network.overtaken + network.corrupted * 8 + dropped) * 4
    }

    /// Returns the time until one of `able` nodes leads and has committed an entry.
    ///
    /// In the worst case, the log of only one of them is good enough to win. With pre-votes, this node has its turn
    /// within two election timeouts, whatever the others do. Without them, every node that campaigns first makes it
    /// wait again, and all nodes are equally likely to be first.
    fn election(&self, able: usize) -> Duration {
        let able = u32::try_from(able).unwrap_or(u32::MAX).max(1);
        let elections = attempts(SPLIT).max(self.retries) * if self.pre_vote { 1 } else { able };
        // The first part is for a write that began on a slow disk, and for the time in which voters still support an
        // earlier leader.
        self.timeout * 3 + (self.timeout * 3 / 2 + self.exchange) * elections
    }

    /// Returns the time until a follower gets closer to its leader, if their logs may differ in this many terms.
    fn step(&self, terms: usize, needs_snapshot: bool) -> Duration {
        let probes = u32::try_from(terms).unwrap_or(u32::MAX);
        let snapshots = if needs_snapshot { 3 } else { 0 };
        let exchanges = self.retry * (self.retries + 2 + probes);
        self.timeout * 2 + exchanges + self.snapshot * snapshots + self.full_disk
    }
}

/// Converts a time on a clock with this rate to true time.
fn by_true_clock(time: Duration, rate: i32) -> Duration {
    let rate = u32::try_from(1_000_000 + rate.min(0)).unwrap_or(0).max(1000);
    time * 1000 / (rate / 1000)
}

impl Progress {
    pub(super) fn of(plan: &Plan) -> Self {
        Self {
            bounds: Bounds::of(plan),
            reach: None,
            memberships: (0, 0),
            led: Duration::ZERO,
            leader: None,
            waiting: BTreeMap::new(),
        }
    }

    /// Starts all time limits again.
    fn restart(&mut self, now: Duration, reach: Option<Reachability>) {
        self.reach = reach;
        (self.led, self.leader) = (now, None);
        self.waiting.clear();
    }
}

impl Checker {
    /// Checks whether the cluster makes progress. `undisturbed` says whether nothing has happened since the last check.
    /// Returns whether the cluster was able to make progress.
    pub(crate) fn check_progress(
        &mut self,
        now: Duration,
        reach: Option<Reachability>,
        undisturbed: bool,
    ) -> Result<bool, BrokenGuarantee> {
        let reach = reach.filter(|reach| {
            !self.progress.bounds.is_held_up
                && self
                    .memberships
                    .since_report()
                    .all(|all| is_quorum(all, |node| reach.able.contains(&node)))
        });
        let memberships = self.memberships.numbers();
        let is_same = undisturbed && reach == self.progress.reach && memberships == self.progress.memberships;
        if !is_same || reach.is_none() {
            self.progress.memberships = memberships;
            self.progress.restart(now, reach);
            return Ok(false);
        }
        let Some(reach) = reach else { return Ok(false) };
        self.look_at_leader(now, &reach).map(|()| true)
    }

    fn look_at_leader(&mut self, now: Duration, reach: &Reachability) -> Result<(), BrokenGuarantee> {
        let leading = reach.able.iter().filter_map(|id| Some((self.nodes.get(id)?.leads()?, *id)));
        let Some((term, leader)) = leading.max() else { return self.check_has_led(now, reach) };
        let is_same = self.progress.leader.replace((leader, term)) == Some((leader, term));
        if !is_same {
            self.progress.waiting.clear();
        }
        let has_moved = self.check_followers(now, leader, reach)?;
        if self.has_committed(leader, term) || (is_same && has_moved) {
            self.progress.led = now;
            return Ok(());
        }
        self.check_has_led(now, reach)
    }

    /// Returns whether the leader of a term has committed an entry of that term.
    fn has_committed(&self, leader: NodeId, term: Term) -> bool {
        let committed = self.nodes.get(&leader).and_then(|node| node.log.id_at(node.hard_state.commit));
        committed.is_some_and(|committed| committed.term == term)
    }

    fn check_has_led(&self, now: Duration, reach: &Reachability) -> Result<(), BrokenGuarantee> {
        let able = || reach.able.iter().filter_map(|id| self.nodes.get(id));
        let snapshot = able().map(|node| node.disk.durable().snapshot.index).max().unwrap_or_default();
        // A leader cannot commit anything as long as a majority waits for snapshots.
        let needs_snapshot = able().any(|node| node.hard_state.commit < snapshot);
        let bounds = &self.progress.bounds;
        let time = bounds.election(reach.able.len()) + bounds.step(0, needs_snapshot);
        let time = by_true_clock(time, reach.slowest);
        ensure(now <= self.progress.led + time, LEADER_IN_TIME, || {
            let able: Vec<_> = reach.able.iter().map(ToString::to_string).collect();
            format!(
                "{} are running, connected, and a majority of {}, but for {time:?} none of them has been a \
                 leader that commits",
                able.join(" "),
                self.memberships.latest()
            )
        })
    }

    /// Checks whether the followers get closer to their leader.
    fn check_followers(
        &mut self,
        now: Duration,
        leader: NodeId,
        reach: &Reachability,
    ) -> Result<bool, BrokenGuarantee> {
        let Some(leads) = self.nodes.get(&leader) else { return Ok(false) };
        let (last, committed) = (leads.log.last(), leads.hard_state.commit);
        let snapshot = leads.disk.durable().snapshot.index;
        let membership = self.memberships.at(leads.effective());
        let reached = reach.able.iter().chain(&reach.restored).copied();
        let mut has_moved = false;
        for id in reached.filter(|id| *id != leader && membership.contains(*id)) {
            let Some(node) = self.nodes.get(&id) else { continue };
            let (log, commit) = (&node.log, node.hard_state.commit);
            let seen = (log.last(), log.base(), commit);
            let waiting = self.progress.waiting.entry(id).or_insert(Waiting { goal: last, seen, since: now });
            let has_changed = waiting.seen != seen;
            has_moved |= has_changed;
            // A follower cannot know more to be committed than its leader has committed.
            let is_level = log.may_hold(waiting.goal) && commit >= committed.min(waiting.goal.index);
            if has_changed || is_level {
                *waiting = Waiting { goal: last, seen, since: now };
                continue;
            }
            // A node may fail as soon as it has installed a snapshot. The leader does not know that, and sends it again.
            let bounds = &self.progress.bounds;
            let needs_snapshot = bounds.makes_snapshots || snapshot > LogIndex::ZERO && commit <= snapshot;
            let time = bounds.step(log.terms(), needs_snapshot);
            let time = by_true_clock(time, reach.slowest);
            ensure(now <= waiting.since + time, CATCHING_UP, || {
                format!(
                    "{id} is connected to its leader {leader}, but has made no progress for {time:?}: its log ends at {}, \
                     its commit index is {commit}, and the leader's log has reached {}{}",
                    log.last(),
                    waiting.goal,
                    if needs_snapshot { "; it may need a snapshot" } else { "" }
                )
            })?;
        }
        Ok(has_moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_is_lost_the_more_attempts_it_takes() {
        assert_eq!([0, 10, 100, 500].map(attempts), [1, 4, 8, 24]);
    }

    #[test]
    fn a_slow_clock_takes_longer() {
        let second = Duration::from_secs(1);
        assert_eq!(by_true_clock(second, -500_000), second * 2);
        assert_eq!(by_true_clock(second, 200_000), second);
    }
}
