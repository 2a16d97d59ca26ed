//! A failure detector shared by all groups on a server, which allows idle groups to quiesce.
//!
//! A server may host thousands of groups, most of them idle most of the time. Per-group ticks and heartbeats
//! alone would keep a CPU busy, so an idle group **quiesces**: its nodes get no ticks and send nothing.
//!
//! Heartbeats are coalesced instead: any two servers that share a group send each other one
//! [`ServerHeartbeat`] per heartbeat interval. Each server's [`FailureDetector`] creates and processes these
//! messages, without using a clock, thread or network itself.
//!
//! # Quiescing
//!
//! 1. A leader that has been idle for an election timeout gives up its lease and quiesces. Its server sends
//!    the followers' servers a [`QuiesceNotice`] in the next server heartbeat.
//! 2. A follower whose server receives the notice quiesces too, provided that it has the same term and the
//!    same fully committed log. Otherwise it stays awake.
//!
//! # Waking up
//!
//! A quiesced node wakes up when it receives anything that it cannot handle immediately: a command, a read,
//! or a message from another node. Its server also wakes it when:
//!
//! - **a member's server dies or comes back**, if the node is the leader. For a follower, only the leader's
//!   server counts. A server is considered dead after an election timeout without a server heartbeat. A
//!   process restart or a lost server heartbeat counts as dying and immediately coming back, because updates
//!   may have been lost;
//! - **the transport reports the leader's server as [down](crate::Handle::report_down)**, if the node is a
//!   follower;
//! - **the leader's server reports that the leader woke up**, which it always does if it previously sent a
//!   quiesce notice;
//! - **a follower's server reports that the follower is awake and receives no heartbeats**. A follower
//!   reports this after a few ticks without heartbeats, long before it starts an election. The leader then
//!   wakes up and sends heartbeats;
//! - **the log needs a timestamp**, if the node is the leader and its state machine has a pending deadline.
//!
//! # Why no group stays quiesced when it is needed
//!
//! A follower stays quiesced only while its leader's server is alive and that server's latest update for the
//! group is a quiesce notice. If an update is lost, the follower's server detects the missing server
//! heartbeat and wakes all nodes that rely on the sender. Every follower therefore wakes up when the leader
//! wakes up, stops or dies, and starts an election if it then hears nothing.
//!
//! In all other cases, at least one node of the group is awake, and it wakes the others. A follower that is
//! awake and hears nothing reports that to the leader's server, or to all servers if it knows no leader. A
//! candidate asks for votes. A new leader sends heartbeats.
//!
//! A new learner may not know any current member, so a leader stays awake while a learner is unresponsive,
//! unless the learner's server is dead.
//!
//! # Why it is safe
//!
//! To a node, quiescence is equivalent to having its process suspended, and Raft's guarantees do not depend
//! on time except for lease reads. A leader gives up its lease before it quiesces. After waking up, it serves
//! lease reads only once a quorum has responded to a new heartbeat. When the leader dies, a follower replays
//! missed ticks so that it can vote sooner. It never gets more ticks than have actually elapsed, so it cannot
//! vote early, while the leader's lease may still be valid.
//!
//! If the application uses leadership guards, the leader does not quiesce, because guards need heartbeats.

pub(crate) mod heartbeat_thread;
pub(crate) mod node;
mod peer;
pub(crate) mod registry;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use peer::Peer;

use crate::{
    consensus::{LogIndex, NodeId, Term},
    group::GroupId,
    transport::heartbeat::{QuiesceNotice, ServerHeartbeat},
};

/// Maximum number of groups whose quiesce notices are stored, so that a faulty server cannot exhaust its
/// peers' memory. Groups beyond the limit stay awake.
const GROUPS_MAX: usize = 1 << 18;

/// One server's view of the other servers and of its own quiesced nodes.
#[derive(Default)]
pub(crate) struct FailureDetector {
    /// A random number that distinguishes this process from earlier ones on the same server.
    boot_id: u64,
    /// The time without a server heartbeat after which a server is considered dead.
    timeout: Duration,
    servers: BTreeMap<NodeId, Peer>,
    groups: BTreeMap<GroupId, Group>,
    /// Wake-up times of quiesced leaders, earliest first.
    timers: BTreeSet<(Duration, GroupId)>,
    /// The time of the last [tick](Self::tick).
    now: Duration,
}

/// The state of a group whose node on this server is quiesced or may quiesce.
#[derive(Default)]
struct Group {
    /// The quiesce notice and its sender, if that is the latest update from the leader's server.
    notice: Option<(NodeId, QuiesceNotice)>,
    quiesced: Option<QuiescedNode>,
}

/// A quiesced node, and the servers on which it relies.
enum QuiescedNode {
    /// A leader, with the servers of all other members, and the time at which it must wake up.
    Leader { members: Box<[NodeId]>, wake_at: Option<Duration> },
    /// A follower, with the server of its leader.
    Follower(NodeId),
}

/// A signal from the failure detector to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QuiesceSignal {
    /// The node must wake up.
    WakeUp,
    /// The node's leader is quiesced, so the node may quiesce too.
    MayQuiesce,
}

/// Signals to deliver, each with the group of the receiving node.
pub(crate) type QuiesceSignals = Vec<(GroupId, QuiesceSignal)>;

/// The action that a follower must take when it hears nothing from its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SilenceAction {
    /// Quiesce too, because the leader is quiesced.
    Quiesce,
    /// Stay awake. The leader was asked to wake up.
    Wait,
    /// Stay awake. The leader's server is dead.
    LeaderIsDead,
}

impl FailureDetector {
    /// Creates the failure detector of a server that starts at `now`. `boot_id` must be a random number.
    #[must_use]
    pub(crate) fn new(boot_id: u64, timeout: Duration, now: Duration) -> Self {
        Self { boot_id, timeout, now, ..Self::default() }
    }

    /// Returns a server heartbeat for each server that shares a group with this one, and adds the nodes that
    /// must wake up to `signals`. Must be called once per heartbeat interval.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        signals: &mut QuiesceSignals,
    ) -> Vec<(NodeId, ServerHeartbeat)> {
        // If this process was suspended, the other servers have probably considered it dead, and their nodes
        // may have elected other leaders.
        let was_suspended = now.saturating_sub(self.now) >= self.timeout;
        self.now = now;
        let boot_id = self.boot_id;
        let timeout = self.timeout;
        let mut dead = Vec::new();
        let mut heartbeats = Vec::with_capacity(self.servers.len());
        for (id, server) in &mut self.servers {
            if server.check_timeout(now, timeout, was_suspended) {
                dead.push(*id);
            }
            heartbeats.push((*id, server.next_heartbeat(boot_id)));
        }
        for server in dead {
            self.wake_dependents(server, signals);
        }
        debug_assert!(self.timers.len() <= self.groups.len(), "a group must have at most one timer");
        while self.timers.first().is_some_and(|(wake_at, _)| *wake_at <= now) {
            signals.extend(self.timers.pop_first().map(|(_, group)| (group, QuiesceSignal::WakeUp)));
        }
        heartbeats
    }

    /// Processes an incoming server heartbeat and adds the affected nodes to `signals`.
    pub(crate) fn on_server_heartbeat(
        &mut self,
        from: NodeId,
        heartbeat: &ServerHeartbeat,
        now: Duration,
        signals: &mut QuiesceSignals,
    ) {
        let server = self.servers.entry(from).or_insert_with(|| Peer::new(self.now));
        if server.is_old(heartbeat) {
            return;
        }
        if server.receive(heartbeat, now) {
            self.wake_dependents(from, signals);
        }
        for group in &heartbeat.awake {
            self.on_awake(from, *group, signals);
        }
        for notice in &heartbeat.quiesced {
            self.on_notice(from, *notice, signals);
        }
    }

    /// Returns whether the idle local leader of `notice.group` may quiesce, and if so notifies its followers.
    ///
    /// `members` lists the servers of all other members, each with a flag that is set if the member is
    /// responsive. The leader relies on those members, so their servers must be alive. The leader is woken
    /// after about `wake_after` at the latest.
    pub(crate) fn may_leader_quiesce(
        &mut self,
        notice: QuiesceNotice,
        members: &[(NodeId, bool)],
        wake_after: Option<Duration>,
    ) -> bool {
        let mut may_quiesce = true;
        for (member, is_relied_on) in members {
            may_quiesce &= self.server(*member).is_alive() || !is_relied_on;
        }
        if may_quiesce {
            let members: Box<[NodeId]> = members.iter().map(|(member, _)| *member).collect();
            for member in &members {
                self.server(*member).announce_quiesced(notice);
            }
            let wake_at = wake_after.map(|after| self.now.saturating_add(after));
            self.timers.extend(wake_at.map(|wake_at| (wake_at, notice.group)));
            self.groups.entry(notice.group).or_default().quiesced =
                Some(QuiescedNode::Leader { members, wake_at });
        }
        may_quiesce
    }

    /// Returns whether an idle local follower may quiesce. `leader` is its leader's server. `at` holds the
    /// follower's term and the last index of its fully committed log.
    pub(crate) fn may_follower_quiesce(&mut self, leader: NodeId, at: QuiesceNotice) -> bool {
        let is_alive = self.servers.get(&leader).is_some_and(Peer::is_alive);
        let Some(group) = self.groups.get_mut(&at.group) else { return false };
        let may_quiesce = is_alive && group.notice == Some((leader, at));
        if may_quiesce {
            group.quiesced = Some(QuiescedNode::Follower(leader));
        }
        may_quiesce
    }

    /// Handles a local node that is awake but hears nothing from its leader. `leader` is the leader's server,
    /// if known. `at` is the node's term and last index, if it is idle. `members` are the servers of all
    /// other members.
    pub(crate) fn on_silence(
        &mut self,
        group: GroupId,
        leader: Option<NodeId>,
        at: Option<(Term, LogIndex)>,
        members: impl Iterator<Item = NodeId>,
    ) -> SilenceAction {
        let Some(leader) = leader else {
            for member in members {
                self.server(member).announce_awake(group);
            }
            return SilenceAction::Wait;
        };
        if at.is_some_and(|(term, last)| {
            self.may_follower_quiesce(leader, QuiesceNotice { group, term, last })
        }) {
            return SilenceAction::Quiesce;
        }
        let server = self.server(leader);
        server.announce_awake(group);
        if server.is_dead() { SilenceAction::LeaderIsDead } else { SilenceAction::Wait }
    }

    /// Records that the group's local node woke up or stopped. If it was a quiesced leader, notifies its
    /// followers.
    pub(crate) fn wake_up(&mut self, group: GroupId) {
        let Some(known) = self.groups.get_mut(&group) else { return };
        let quiesced = known.quiesced.take();
        if known.notice.is_none() {
            self.groups.remove(&group);
        }
        if let Some(QuiescedNode::Leader { members, wake_at }) = quiesced {
            if let Some(wake_at) = wake_at {
                self.timers.remove(&(wake_at, group));
            }
            for member in &members {
                self.server(*member).announce_awake(group);
            }
        }
    }

    /// Unregisters the group's stopped local node. Another node may replace it.
    pub(crate) fn leave(&mut self, group: GroupId) {
        self.wake_up(group);
        self.groups.remove(&group);
    }

    /// Returns whether another server is considered dead.
    pub(crate) fn is_dead(&mut self, server: NodeId) -> bool {
        self.server(server).is_dead()
    }

    /// Returns the peer's state. Looking up a new peer starts exchanging server heartbeats with it.
    fn server(&mut self, id: NodeId) -> &mut Peer {
        self.servers.entry(id).or_insert_with(|| Peer::new(self.now))
    }

    fn on_awake(&mut self, from: NodeId, id: GroupId, signals: &mut QuiesceSignals) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        group.notice.take_if(|(leader, _)| *leader == from);
        if group.quiesced.is_some() {
            signals.push((id, QuiesceSignal::WakeUp));
        } else if group.notice.is_none() {
            self.groups.remove(&id);
        }
    }

    fn on_notice(&mut self, from: NodeId, notice: QuiesceNotice, signals: &mut QuiesceSignals) {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&notice.group) {
            return;
        }
        let group = self.groups.entry(notice.group).or_default();
        // Ignore a quiesce notice from an older term. That leader may not know yet that it was replaced.
        if group.notice.is_none_or(|(_, known)| known.term <= notice.term) {
            group.notice = Some((from, notice));
            signals.push((notice.group, QuiesceSignal::MayQuiesce));
        }
    }

    /// Wakes the nodes that rely on `server` after it died, came back or restarted, or after one of its
    /// server heartbeats was lost.
    fn wake_dependents(&mut self, server: NodeId, signals: &mut QuiesceSignals) {
        for (id, group) in &mut self.groups {
            group.notice.take_if(|(leader, _)| *leader == server);
            let relies = match &group.quiesced {
                Some(QuiescedNode::Leader { members, .. }) => members.contains(&server),
                Some(QuiescedNode::Follower(leader)) => *leader == server,
                None => false,
            };
            if relies {
                signals.push((*id, QuiesceSignal::WakeUp));
            }
        }
        self.groups.retain(|_, group| group.quiesced.is_some() || group.notice.is_some());
    }
}
