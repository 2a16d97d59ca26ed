//! Formats a node's status, with one line for the node, one per member and one per condition.

use serde::Serialize as _;
use std::fmt;

use super::{MemberStatus, NodeStatus, ReplicaRole};
use crate::{
    consensus::{NodeId, ProgressState, StateRole},
    health::Condition,
    util::millis,
};

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let core = &self.core;
        if let Some(reason) = &self.stopped {
            // Omit the member lines, because a stopped node's information about other members is out of date.
            return write!(f, "{} {reason}", core.id);
        }
        let last = core.last_index;
        let committed = core.hard_state.commit;
        let applied = self.applied();
        let quiesced = if self.is_quiesced { ", quiesced" } else { "" };
        write!(f, "{} ({}, term {}{quiesced}): ", core.id, core.role, core.hard_state.term)?;
        write!(f, "log up to {last}, committed {committed}, applied {applied}")?;
        for member in self.members() {
            write!(f, "\n  {}: {}", member.id, member.role)?;
            if let Some(matched) = member.matched {
                write!(f, ", {} behind", last.0.saturating_sub(matched))?;
            }
            if let Some(time) = member.last_heard_ms {
                write!(f, ", heard {time} ms ago")?;
            }
            if let Some(state) = member.state() {
                write!(f, ", {state}")?;
            }
        }
        for condition in self.conditions() {
            write!(f, "\n  ! {condition}")?;
        }
        Ok(())
    }
}

impl NodeStatus {
    /// Returns the members of the cluster, as this node sees them.
    #[must_use]
    pub fn members(&self) -> Vec<MemberStatus> {
        self.core.membership.members().map(|member| self.member(member)).collect()
    }

    fn member(&self, id: NodeId) -> MemberStatus {
        let core = &self.core;
        let progress = core.progress.iter().find(|(node, _)| *node == id && id != core.id).map(|(_, it)| it);
        // Use the durable index for the leader itself, which counts its own entries only once they are
        // durable.
        let own = (id == core.id && core.role == StateRole::Leader).then_some(core.durable);
        MemberStatus {
            id,
            role: self.role_of(id),
            matched: progress.map(|it| it.matched).or(own).map(|index| index.0),
            progress: progress.map(|it| it.state),
            last_heard_ms: self
                .last_heard
                .iter()
                .find(|(node, _)| *node == id)
                .map(|(_, time)| millis(*time)),
            is_silent: self.unresponsive_members.contains(&id),
        }
    }

    /// Returns the role of a member, or of this node.
    pub fn role_of(&self, member: NodeId) -> ReplicaRole {
        let core = &self.core;
        let is_own = member == self.core.id;
        match member {
            _ if is_own && self.stopped.is_some() => ReplicaRole::Stopped,
            _ if is_own && matches!(core.role, StateRole::Candidate | StateRole::PreCandidate) => {
                ReplicaRole::Candidate
            }
            _ if core.leader == Some(member) => ReplicaRole::Leader,
            _ if core.membership.voters.incoming.contains(member) => ReplicaRole::Follower,
            _ if core.membership.voters.outgoing.contains(member) => ReplicaRole::Leaving,
            _ => ReplicaRole::Learner,
        }
    }

    /// Returns the node's active conditions, most severe first. On a `Server`, these include disk and
    /// connection problems. Unlike the status fields, the list is current as of this call.
    #[must_use]
    pub fn conditions(&self) -> Vec<Condition> {
        self.conditions.list()
    }
}

impl MemberStatus {
    /// Describes the member's replication state. Returns `None` unless this status comes from the leader.
    #[must_use]
    pub fn state(&self) -> Option<&'static str> {
        Some(match self.progress? {
            _ if self.is_silent => "silent",
            ProgressState::Probe => "probing",
            ProgressState::Replicate => "replicating",
            ProgressState::Snapshot => "receiving a snapshot",
        })
    }
}

impl fmt::Display for ReplicaRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
