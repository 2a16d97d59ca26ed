//! Detects failures of other servers for all groups together, so that idle groups can quiesce.
//!
//! A server may have thousands of groups, and most of them are idle most of the time. If each of them had its
//! own ticks and heartbeats, these would keep a processor busy. So an idle group **quiesces**: its nodes get
//! no ticks, and send nothing.
//!
//! Instead of heartbeats for each group, the servers exchange one signal for all groups: every two servers
//! that share a group send each other a [`ServerHeartbeat`] in every heartbeat interval. The
//! [`FailureDetector`] of each server creates and processes these. It uses no clock, thread or network.
//!
//! # Quiescing
//!
//! 1. A leader that has been idle for an election timeout gives up its lease and quiesces. With the next
//!    server heartbeat, its server tells the followers' servers about that, with a [`QuiesceNotice`].
//! 2. A follower whose server receives the quiesce notice quiesces too, if it is in the same term and has the
//!    same log, and all of that is committed. Otherwise it stays awake.
//!
//! # Waking up
//!
//! A quiesced node wakes up when it receives anything that it cannot handle at once: a command, a read, or a
//! message from another node. Its server also wakes it when
//!
//! - **the server of a member dies or comes back**, if the node is the leader. For a follower, only the
//!   leader's server counts. A server is considered dead when no server heartbeat has arrived for an election
//!   timeout. If its process was restarted, or if a server heartbeat was lost, it is considered dead and back
//!   again at once, because some news may have been lost;
//! - **the transport reports the leader's server as [down](crate::Handle::report_down)**, if the node is a
//!   follower;
//! - **the leader's server reports that the leader has woken up**. It always does that after a quiesce
//!   notice;
//! - **a follower's server reports that the follower is awake and receives no heartbeats**. A follower
//!   reports this after a few ticks without heartbeats, long before it starts an election. The leader then
//!   wakes up and sends heartbeats;
//! - **the log needs a timestamp**, if the node is the leader and its state waits for a time.
//!
//! # Why no group stays quiesced when it is needed
//!
//! A follower stays quiesced only while its leader's server is alive and the last news from it about the
//! group is a quiesce notice. If any news is lost, the follower's server notices the missing server
//! heartbeat, and wakes all nodes that rely on the other server. So if the leader wakes up, stops, or dies,
//! each follower wakes up too. If it then hears nothing, it starts an election.
//!
//! In all other cases, at least one node of the group is awake, and it wakes the others. A follower that is
//! awake and hears nothing reports that to the leader's server, or to all servers if it knows no leader. A
//! candidate asks for votes. A new leader sends heartbeats.
//!
//! A new learner may not know any current member. So a leader stays awake while a learner is silent, unless
//! the learner's server is dead.
//!
//! # Why it is safe
//!
//! For a node, quiescence is the same as a pause in which its process is suspended. The guarantees of Raft do
//! not depend on time, except for lease reads. A leader gives up its lease before it quiesces. After it has
//! woken up, it answers lease reads only when a quorum has answered a new heartbeat. When the leader has
//! died, a follower catches up on ticks that it has missed, so that it can vote sooner. It never gets more
//! ticks than the time that has really passed, so it keeps the promise on which leases rely.
//!
//! If a program uses leadership guards, the leader does not quiesce, because guards need heartbeats.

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

/// The maximum number of groups whose quiesce notices are remembered. Further groups stay awake. So a faulty
/// server cannot fill the memory of the others.
const GROUPS_MAX: usize = 1 << 18;

/// The information of one server about the others, and about its own quiesced nodes.
#[derive(Default)]
pub(crate) struct FailureDetector {
    /// A random number that distinguishes this process from earlier ones on the same server.
    boot_id: u64,
    /// The time without a server heartbeat after which a server is considered dead.
    timeout: Duration,
    servers: BTreeMap<NodeId, Peer>,
    groups: BTreeMap<GroupId, Group>,
    /// The quiesced leaders that must wake up at a certain time, the earliest first.
    timers: BTreeSet<(Duration, GroupId)>,
    /// The time of the last [tick](Self::tick).
    now: Duration,
}

/// The state of a group whose node on this server is quiesced or may quiesce.
#[derive(Default)]
struct Group {
    /// The quiesce notice, if the latest news from a leader's server is that the leader is quiesced.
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

/// The reason why the failure detector calls a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum QuiesceSignal {
    /// The node must wake up.
    WakeUp,
    /// The node's leader is quiesced, so the node may quiesce too.
    MayQuiesce,
}

/// The nodes that must be called, by their groups.
pub(crate) type QuiesceSignals = Vec<(GroupId, QuiesceSignal)>;

/// What a follower must do if it hears nothing from its leader.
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

    /// Must be called in every heartbeat interval. Returns a server heartbeat for each server that shares a
    /// group with this one. Adds the nodes that must wake up to `signals`.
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
        debug_assert!(self.timers.len() <= self.groups.len(), "a group has at most one timer");
        while self.timers.first().is_some_and(|(wake_at, _)| *wake_at <= now) {
            signals.extend(self.timers.pop_first().map(|(_, group)| (group, QuiesceSignal::WakeUp)));
        }
        heartbeats
    }

    /// Processes a server heartbeat from another server. Adds the nodes that it concerns to `signals`.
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

    /// Asks for the idle leader of `notice.group` on this server whether it may quiesce. If it may, its
    /// followers are told.
    ///
    /// `members` are the servers of all other members. The flag says whether the leader relies on that
    /// member. It does not rely on members that do not answer. The leader is woken after about `wake_after`
    /// at the latest.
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

    /// Asks for an idle follower on this server whether it may quiesce. `leader` is the server of its leader.
    /// `at` contains the follower's term and the last entry of its log, all of which is committed.
    pub(crate) fn may_follower_quiesce(&mut self, leader: NodeId, at: QuiesceNotice) -> bool {
        let is_alive = self.servers.get(&leader).is_some_and(Peer::is_alive);
        let Some(group) = self.groups.get_mut(&at.group) else { return false };
        let may_quiesce = is_alive && group.notice == Some((leader, at));
        if may_quiesce {
            group.quiesced = Some(QuiescedNode::Follower(leader));
        }
        may_quiesce
    }

    /// Handles that a node on this server is awake and hears nothing from its leader. `leader` is the
    /// leader's server, if it is known. `at` is the node's term and last index, if it is idle. `members` are
    /// the servers of all other members.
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

    /// Records that the node on this server has woken up or stopped. If it is a quiesced leader, its
    /// followers are told.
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

    /// Forgets the node on this server, which has stopped. Another one may replace it.
    pub(crate) fn leave(&mut self, group: GroupId) {
        self.wake_up(group);
        self.groups.remove(&group);
    }

    /// Returns whether another server is considered dead.
    pub(crate) fn is_dead(&mut self, server: NodeId) -> bool {
        self.server(server).is_dead()
    }

    /// Returns the other server. If it is new, the two servers exchange server heartbeats from now on.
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

    /// Wakes the nodes that rely on `server`, because it has died, has come back, was restarted, or a server
    /// heartbeat from it was lost.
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
