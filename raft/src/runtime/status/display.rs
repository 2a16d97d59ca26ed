//! Prints a node's status as text: a line for the node, a line for each member, and a line for each condition.

use std::fmt;

use super::{MemberReport, NodeStatus};
use crate::{
    consensus::{NodeId, Progress, ProgressState, StateRole},
    health::Condition,
};

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let core = &self.core;
        if let Some(reason) = &self.stopped {
            // The node's information about the other members is out of date.
            return write!(f, "{} {reason}", core.id);
        }
        let (last, committed, applied) = (core.last_index, core.hard_state.commit, self.applied());
        let quiesced = if self.is_quiesced { ", quiesced" } else { "" };
        write!(f, "{} ({}, term {}{quiesced}): ", core.id, core.role, core.hard_state.term)?;
        write!(f, "log up to {last}, committed {committed}, applied {applied}")?;
        self.members().iter().try_for_each(|member| write_member(member, f))?;
        self.conditions().iter().try_for_each(|condition| write!(f, "\n  ! {condition}"))
    }
}

impl NodeStatus {
    /// Returns the members of the cluster, as this node sees them.
    #[must_use]
    pub fn members(&self) -> Vec<MemberReport> {
        self.core.membership.members().map(|member| self.member(member)).collect()
    }

    fn member(&self, member: NodeId) -> MemberReport {
        let core = &self.core;
        let heard = self.last_heard.iter().find(|(node, _)| *node == member);
        let progress = core.progress.iter().find(|(node, _)| *node == member).map(|(_, progress)| progress);
        let (matched, state) = if member == core.id {
            // A leader counts its own copy of an entry only when that is durable.
            ((core.role == StateRole::Leader).then_some(core.durable), "this node")
        } else if self.silent_members.contains(&member) {
            (progress.map(|progress| progress.matched), "silent")
        } else {
            (progress.map(|progress| progress.matched), progress.map_or("", describe_state))
        };
        MemberReport {
            node: member.0,
            address: self.addresses.get(&member).cloned().unwrap_or_default(),
            role: self.role_of(member).to_owned(),
            matched: matched.map(|matched| matched.0),
            behind: matched.map(|matched| core.last_index.0.saturating_sub(matched.0)),
            last_heard_ms: heard.map(|(_, time)| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            state: state.to_owned(),
        }
    }

    fn role_of(&self, member: NodeId) -> &'static str {
        let voters = &self.core.membership.voters;
        if self.core.leader == Some(member) {
            "leader"
        } else if voters.incoming.contains(member) {
            "voter"
        } else if voters.outgoing.contains(member) {
            "leaving"
        } else {
            "learner"
        }
    }

    /// Returns what is wrong with the node, the most severe first. On a [`Server`](crate::Server), this includes what is wrong
    /// with its disk and its connections. Unlike the fields, the list is that of the time of this call.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        self.conditions.list()
    }
}

/// Leaves out what this node does not know.
fn write_member(member: &MemberReport, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let parts = [
        Some(member.role.clone()),
        Some(member.address.clone()),
        member.behind.map(|behind| format!("{behind} behind")),
        member.last_heard_ms.map(|time| format!("heard {time} ms ago")),
        Some(member.state.clone()),
    ];
    let known: Vec<_> = parts.into_iter().flatten().filter(|part| !part.is_empty()).collect();
    write!(f, "\n  {}: {}", NodeId(member.node), known.join(", "))
}

fn describe_state(progress: &Progress) -> &'static str {
    match progress.state {
        ProgressState::Probe => "probing",
        ProgressState::Replicate => "replicating",
        ProgressState::Snapshot => "receiving a snapshot",
    }
}
