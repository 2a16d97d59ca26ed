//! Judges whether a replica makes progress, and on a leader also whether its followers do.

use std::time::Duration;

use super::{
    Check,
    progress::{Lag, Standstill},
};
use crate::{
    consensus::{NodeId, RoleKind, Term},
    group::{GroupId, server_of},
    health::{Kind, raise},
    replica::Replica,
    runtime::{NodeStatus, TimedCall},
};

/// What the watchdog remembers about a replica.
#[derive(Default)]
pub(super) struct ReplicaWatch {
    /// A later replica of the group on this server has another id.
    node: Option<NodeId>,
    /// The end of its log when it first knew a leader. Until it has applied that, nobody knows whether its state works.
    backlog: Option<u64>,
    /// Whether the last check has found nothing wrong with it or its followers.
    is_well: bool,
    calls: Standstill,
    ticks: Standstill,
    applied: Lag,
    /// The term to which `followers` belong.
    term: Term,
    followers: Vec<(NodeId, Lag)>,
}

impl Check<'_> {
    /// Checks a replica of the group with this name. Returns whether it does its part.
    pub(super) fn replica(&mut self, name: &str, replica: &Replica, watch: &mut ReplicaWatch) -> bool {
        let call = replica.node.current_call();
        let in_call = watch.calls.observe(call.map(|(_, progress)| progress), self.moment);
        // A server may have thousands of quiesced replicas, so do not even copy their statuses.
        if watch.is_well && call.is_none() && watch.node == Some(replica.id()) && replica.node.is_idle() {
            watch.ticks = Standstill::default();
            return true;
        }
        let status = replica.node.status();
        if watch.node != Some(status.core.id) {
            *watch = ReplicaWatch { node: Some(status.core.id), ..ReplicaWatch::default() };
        }
        let without_tick =
            watch.ticks.observe((!status.is_quiesced).then_some(status.counters.ticks), self.moment);
        let stall = in_call
            .or(without_tick)
            .map(|lasted| (call.filter(|_| in_call.is_some()).map(|(call, _)| call), lasted));
        // The status of a replica that does not run says nothing about its followers.
        let is_running = self.is_running(name, &status, stall, replica.node.reached().0);
        let has_caught_up = is_running && self.has_caught_up(name, &status, watch);
        let do_all_follow = is_running && self.do_all_follow(replica.group, &status, watch);
        // The node raises the conditions for a missing leader and a full disk itself.
        let works = has_caught_up && status.core.leader.is_some() && !status.is_storage_full;
        watch.is_well = works && do_all_follow;
        works
    }

    /// `stall` says for how long the replica has made no progress, and in which call to its state machine.
    fn is_running(
        &mut self,
        name: &str,
        status: &NodeStatus,
        stall: Option<(Option<TimedCall>, Duration)>,
        reached: u64,
    ) -> bool {
        if let Some(reason) = &status.stopped {
            self.impaired.is_server_impaired |= name.is_empty();
            raise!(
                self.found(name, Kind::Stopped),
                Kind::Stopped,
                "this node cannot continue, and has {reason}"
            );
            return false;
        }
        match (stall, &status.failure) {
            // A large snapshot takes this long, and a restart would only begin it again.
            (Some((Some(TimedCall::Restore), lasted)), _) => raise!(
                self.found(name, Kind::CatchingUp),
                Kind::CatchingUp,
                "this replica has been loading a snapshot for {lasted:.0?}"
            ),
            (Some((Some(call), lasted)), _) => raise!(
                self.found(name, Kind::ReplicaStalled),
                Kind::ReplicaStalled,
                "the state machine has been stuck in `{}` for {lasted:.0?}, after index {reached} of the log: look for an endless \
                 loop, a lock or a slow disk, and restart this server if it does not end",
                call.name()
            ),
            (Some((None, lasted)), _) => raise!(
                self.found(name, Kind::ReplicaStalled),
                Kind::ReplicaStalled,
                "this replica has not run for {lasted:.0?}: check whether the disk hangs or the machine is overloaded"
            ),
            (None, Some(failure)) => {
                raise!(
                    self.found(name, Kind::StateFailed),
                    Kind::StateFailed,
                    "cannot apply the log: {failure}"
                );
            }
            (None, None) => return true,
        }
        false
    }

    fn has_caught_up(&mut self, name: &str, status: &NodeStatus, watch: &mut ReplicaWatch) -> bool {
        let (applied, last) = (status.applied(), status.core.last_index.0);
        // The leader may replace the end of the log by fewer entries.
        watch.backlog = watch.backlog.or(status.core.leader.map(|_| last)).map(|backlog| backlog.min(last));
        // Without current metadata, the server does not know which groups it must run.
        let has_started = watch.backlog.is_some_and(|backlog| applied >= backlog && applied > 0)
            && self.cluster.context.metadata.is_current();
        let is_late = watch.applied.observe(applied, status.core.hard_state.commit.0, self.moment);
        if has_started && !is_late {
            return true;
        }
        raise!(
            self.found(name, Kind::CatchingUp),
            Kind::CatchingUp,
            "this replica is catching up, and has applied {applied} of {last} entries: if that does not end, check whether it \
             has a leader, and whether its state machine is too slow"
        );
        false
    }

    /// Returns whether all followers keep up with this replica, if it is the leader.
    fn do_all_follow(&mut self, group: GroupId, status: &NodeStatus, watch: &mut ReplicaWatch) -> bool {
        let core = &status.core;
        if std::mem::replace(&mut watch.term, core.hard_state.term) != watch.term
            || core.role != RoleKind::Leader
        {
            watch.followers = Vec::new();
        }
        watch.followers.retain(|(node, _)| core.membership.contains(*node));
        let mut do_all_follow = true;
        for (node, progress) in core.progress.iter().filter(|(node, _)| *node != core.id) {
            // A new member may take long to get the state. It says so itself, and has no vote yet.
            if progress.matched.0 == 0 && !core.membership.voters.contains(*node) {
                continue;
            }
            let position = watch.followers.iter().position(|(known, _)| known == node).unwrap_or_else(|| {
                watch.followers.push((*node, Lag::default()));
                watch.followers.len() - 1
            });
            let is_late = watch.followers[position].1.observe(
                progress.matched.0,
                core.hard_state.commit.0,
                self.moment,
            );
            // A follower that does not answer is probably down, and advice about its disk would mislead.
            let is_silent = status.silent_members.contains(node);
            if is_late && !is_silent {
                let entries = core.last_index.0.saturating_sub(progress.matched.0);
                self.behind.entry(server_of(*node)).or_default().push((group, entries));
            }
            if is_late || is_silent {
                self.impair(group, server_of(*node));
                do_all_follow = false;
            }
        }
        do_all_follow
    }
}
