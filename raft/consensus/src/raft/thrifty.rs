//! Sending fewer messages: the implementation of [`Config::thrifty`](crate::Config::thrifty).
//!
//! Normally, a leader sends everything to every follower at once. The followers that answer first make the quorum, so a
//! slow one delays nobody. With five voters, this takes twice as many messages as a quorum needs. A thrifty leader
//! chooses who gets what:
//!
//! - **Entries** are sent to as many voters as a quorum needs, and to followers whose clients wait for them. The others
//!   get them instead of the next regular heartbeat, in as many windows as it takes.
//! - **Commit notices** are sent at once only to the follower that has forwarded the command.
//! - **Regular heartbeats** are not sent to followers that have just answered something else.
//! - **Reads** are confirmed by as few nodes as make a quorum: see `read_index/mod.rs`.
//!
//! This choice does not affect safety: an entry is committed when any quorum has it. But if a chosen follower fails,
//! the entry has to wait. So everything that has waited since the last regular heartbeats is sent to all followers with
//! the next ones, and a follower that has not answered for longer than that is not chosen any more.

use super::{Raft, role::Role};
use crate::{
    config::Config,
    progress::{EmptyAppend, Progress, ProgressState},
    types::NodeId,
};

impl Raft {
    /// The followers that lack entries, and that the leader lets wait for the next regular heartbeat.
    #[inline]
    pub(crate) fn held_back(&self) -> Vec<NodeId> {
        if self.config.thrifty { self.choose_held_back() } else { Vec::new() }
    }

    fn choose_held_back(&self) -> Vec<NodeId> {
        let Some(leader) = self.role.as_leader() else { return Vec::new() };
        let (last, progress_of) = (self.log.last_index(), |node| leader.progress.of(node));
        let can_wait = |(node, progress): &(NodeId, &Progress)| {
            let is_awaited = progress.contact.waits_for_entry(progress.next)
                || progress.empty_append == EmptyAppend::Due
                || leader.transfer_target() == Some(*node);
            progress.next <= last && is_replicating(progress) && !is_awaited
        };
        let mut held_back: Vec<_> = leader.progress.iter().filter(can_wait).map(|(node, _)| node).collect();
        // All other followers will soon have the last entry, unless they fail. But one whose window is full may be far
        // behind, and commits must not wait until it has caught up.
        let gets_last =
            |progress: &Progress| is_replicating(progress) && (progress.next > last || progress.may_append());
        let will_hold = |held_back: &[NodeId], node| {
            node == self.id || !held_back.contains(&node) && progress_of(node).is_some_and(gets_last)
        };
        while !held_back.is_empty() && !self.membership.voters.is_quorum(|node| will_hold(&held_back, node)) {
            let is_promising = |node: &NodeId| {
                let is_prompt = progress_of(*node).is_some_and(|progress| self.is_prompt(progress));
                is_prompt && self.membership.voters.contains(*node)
            };
            held_back.remove(held_back.iter().position(is_promising).unwrap_or_default());
        }
        held_back
    }

    /// Whether a follower seems to work: all its answers have come in time.
    fn is_prompt(&self, progress: &Progress) -> bool {
        progress.contact.is_prompt(self.now, self.config.heartbeat_ticks + 1)
    }

    /// Sends the regular heartbeats. A thrifty leader leaves out some of them.
    pub(crate) fn send_regular_heartbeats(&mut self) {
        if !self.config.thrifty {
            if let Role::Leader(leader) = &mut self.role {
                leader.progress.iter_mut().for_each(|(_, progress)| progress.on_heartbeat_due());
            }
            return self.send_heartbeats(|_| true);
        }
        let (now, last, committed) = (self.now, self.log.last_index(), self.log.committed());
        let Config { election_ticks, heartbeat_ticks, lease_reads, .. } = self.config;
        let Role::Leader(leader) = &mut self.role else { return };
        // If something has waited since the last heartbeats, one of the chosen followers has probably failed.
        let before = std::mem::replace(&mut leader.last_at_heartbeat, last);
        let is_held_up = before > committed
            || leader.reads.waiting_since().is_some_and(|since| now >= since + heartbeat_ticks);
        // A follower that gets no heartbeat now must still get the next two before it would start an election.
        let may_skip = heartbeat_ticks.saturating_mul(3) < election_ticks && !lease_reads && !is_held_up;
        let mut receivers = Vec::new();
        for (node, progress) in leader.progress.iter_mut() {
            let empty_append = progress.empty_append;
            progress.on_heartbeat_due();
            // If an append was not answered since the last heartbeat, another heartbeat helps to find out whether it
            // was lost.
            let is_overdue = empty_append == progress.empty_append && empty_append != EmptyAppend::Unneeded;
            // A follower may answer many heartbeats, and lack an entry all the time.
            let is_up_to_date = progress.next > before;
            if may_skip
                && !is_overdue
                && is_up_to_date
                && progress.contact.is_responsive(now, heartbeat_ticks)
            {
                continue;
            }
            progress.contact.on_due(last);
            // If entries are sent with the next `Ready`, no heartbeat is needed.
            let is_sent_entries = !is_overdue && progress.next <= last && progress.may_append();
            if !is_sent_entries || lease_reads || is_held_up {
                receivers.push(node);
            }
        }
        self.send_heartbeats(|node| receivers.contains(&node));
    }

    /// Sends the round of heartbeats for the reads since the last `Ready`, unless the regular heartbeats were sent in
    /// the meantime.
    pub(crate) fn send_read_round(&mut self) {
        if !self.role.as_leader().is_some_and(|leader| leader.reads.has_unsent_round()) {
            return;
        }
        if self.config.thrifty && !self.config.lease_reads {
            let quorum = self.prompt_quorum();
            self.send_heartbeats(|node| quorum.contains(&node));
        } else {
            self.send_heartbeats(|_| true);
        }
    }

    /// Returns followers that are a quorum together with this leader, and that will probably answer at once. If there
    /// are not enough of these, returns all followers.
    fn prompt_quorum(&self) -> Vec<NodeId> {
        let (Some(leader), voters) = (self.role.as_leader(), &self.membership.voters) else {
            return Vec::new();
        };
        let mut chosen = Vec::new();
        for (node, progress) in leader.progress.iter() {
            if voters.contains(node) && self.is_prompt(progress) {
                chosen.push(node);
            }
            if voters.is_quorum(|node| node == self.id || chosen.contains(&node)) {
                return chosen;
            }
        }
        leader.progress.iter().map(|(node, _)| node).collect()
    }

    /// Returns a voter that is a quorum together with this leader and `reader`, and that will probably answer at once.
    pub(crate) fn voter_to_complete_quorum(&self, reader: NodeId) -> Option<NodeId> {
        let leader = self.role.as_leader().filter(|_| self.config.thrifty)?;
        let voters = &self.membership.voters;
        let is_third = |(third, progress): &(NodeId, &Progress)| {
            voters.is_quorum(|node| node == self.id || node == reader || node == *third)
                && self.is_prompt(progress)
        };
        leader.progress.iter().find(is_third).map(|(third, _)| third)
    }
}

fn is_replicating(progress: &Progress) -> bool {
    matches!(progress.state, ProgressState::Replicate { .. })
}
