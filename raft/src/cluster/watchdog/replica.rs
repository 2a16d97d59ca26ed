//! Judges whether a replica makes progress, and on a leader also whether its followers do.

use std::time::Duration;

use super::{
    Check,
    progress::{LagTimer, StallTimer},
};
use crate::{
    consensus::{NodeId, StateRole, Term},
    group::{GroupId, MAIN_NAME, METADATA_NAME, server_of},
    health::Kind,
    replica::Replica,
    runtime::{Call, NodeStatus},
};

/// What the watchdog remembers about a replica.
#[derive(Default)]
pub(super) struct ReplicaMonitor {
    /// A later replica of the group on this server has another id.
    node: Option<NodeId>,
    /// The end of its log when it first knew a leader. Until it has applied that, nobody knows whether its state works.
    backlog: Option<u64>,
    /// Whether the last check has found nothing wrong with it or its followers.
    is_healthy: bool,
    calls: StallTimer,
    ticks: StallTimer,
    applied: LagTimer,
    /// The term to which `followers` belong.
    term: Term,
    followers: Vec<(NodeId, LagTimer)>,
}

impl Check<'_> {
    /// Checks a replica of the group with this name. Returns whether it does its part.
    pub(super) fn replica(&mut self, name: &str, replica: &Replica, monitor: &mut ReplicaMonitor) -> bool {
        let call = replica.node.current_call();
        let in_call = monitor.calls.observe(call.map(|(_, progress)| progress), self.time);
        // A server may have thousands of quiesced replicas, so do not even copy their statuses.
        if monitor.is_healthy
            && call.is_none()
            && monitor.node == Some(replica.id())
            && replica.node.is_idle()
        {
            monitor.ticks = StallTimer::default();
            return true;
        }
        let status = replica.node.status();
        if monitor.node != Some(status.core.id) {
            *monitor = ReplicaMonitor { node: Some(status.core.id), ..ReplicaMonitor::default() };
        }
        let without_tick =
            monitor.ticks.observe((!status.is_quiesced).then_some(status.counters.ticks), self.time);
        let stall = in_call
            .or(without_tick)
            .map(|lasted| (call.filter(|_| in_call.is_some()).map(|(call, _)| call), lasted));
        // The status of a replica that does not run says nothing about its followers.
        let is_running = self.is_running(name, &status, stall, replica.node.last_applied().0);
        let has_caught_up = is_running && self.has_caught_up(name, &status, monitor);
        let all_keep_up = is_running && self.followers_keep_up(replica.group, &status, monitor);
        // The node raises the conditions for a missing leader and a full disk itself.
        let works = has_caught_up && status.core.leader.is_some() && !status.is_storage_full;
        monitor.is_healthy = works && all_keep_up;
        works
    }

    /// `stall` says for how long the replica has made no progress, and in which call to its state machine.
    fn is_running(
        &mut self,
        name: &str,
        status: &NodeStatus,
        stall: Option<(Option<Call>, Duration)>,
        reached: u64,
    ) -> bool {
        let (kind, message) = match (&status.stopped, stall, &status.failure) {
            (Some(reason), ..) => {
                self.impaired.is_server_impaired |= [MAIN_NAME, METADATA_NAME].contains(&name);
                (Kind::Stopped, format!("this node cannot continue, and has {reason}"))
            }
            // A large snapshot takes this long, and a restart would only begin it again.
            (_, Some((Some(Call::Restore), lasted)), _) => {
                (Kind::CatchingUp, format!("this replica has been loading a snapshot for {lasted:.0?}"))
            }
            (_, Some((Some(call), lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "the state machine has been stuck in `{}` for {lasted:.0?}, after index {reached} of the log: look for an endless \
                     loop, a lock or a slow disk, and restart this server if it does not end",
                    call.name()
                ),
            ),
            (_, Some((None, lasted)), _) => (
                Kind::ReplicaStalled,
                format!(
                    "this replica has not run for {lasted:.0?}: check whether the disk hangs or the machine is overloaded"
                ),
            ),
            (None, None, Some(failure)) => (Kind::StateFailed, format!("cannot apply the log: {failure}")),
            (None, None, None) => return true,
        };
        self.add(name, kind, message);
        false
    }

    fn has_caught_up(&mut self, name: &str, status: &NodeStatus, monitor: &mut ReplicaMonitor) -> bool {
        let (applied, last) = (status.applied(), status.core.last_index.0);
        // The leader may replace the end of the log by fewer entries.
        monitor.backlog =
            monitor.backlog.or(status.core.leader.map(|_| last)).map(|backlog| backlog.min(last));
        // A new replica needs the log up to the entry that has added it. Without current metadata, the server does not know which groups it must run.
        let has_started = monitor.backlog.is_some_and(|backlog| applied >= backlog && applied > 0)
            && status.core.membership.contains(status.core.id)
            && self.cluster.context.metadata.is_current();
        let is_late = monitor.applied.observe(applied, status.core.hard_state.commit.0, self.time);
        if has_started && !is_late {
            return true;
        }
        let message = format!(
            "this replica is catching up, and has applied {applied} of {last} entries: if that does not end, check whether it \
             has a leader, and whether its state machine is too slow"
        );
        self.add(name, Kind::CatchingUp, message);
        false
    }

    /// Returns whether all followers keep up with this replica, if it is the leader.
    fn followers_keep_up(
        &mut self,
        group: GroupId,
        status: &NodeStatus,
        monitor: &mut ReplicaMonitor,
    ) -> bool {
        let core = &status.core;
        let is_same_term = std::mem::replace(&mut monitor.term, core.hard_state.term) == monitor.term;
        let mut before = std::mem::take(&mut monitor.followers);
        before.retain(|_| is_same_term && core.role == StateRole::Leader);
        let mut all_keep_up = true;
        for (node, progress) in core.progress.iter().filter(|(node, _)| *node != core.id) {
            // A new member may take long to get the state. It says so itself, and has no vote yet.
            if progress.matched.0 == 0 && !core.membership.voters.contains(*node) {
                continue;
            }
            let mut timer = before.iter().find(|(known, _)| known == node).map(|it| it.1).unwrap_or_default();
            let is_late = timer.observe(progress.matched.0, core.hard_state.commit.0, self.time);
            monitor.followers.push((*node, timer));
            // Advice about its disk would mislead if a follower is down.
            let is_silent = status.silent_members.contains(node);

            if is_late && !is_silent {
                self.behind.entry(server_of(*node)).or_default().push(group);
            }
            if is_late || is_silent {
                self.impair(group, server_of(*node));
                all_keep_up = false;
            }
        }
        all_keep_up
    }
}
