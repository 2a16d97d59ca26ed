//! Cluster membership and quorum computation (§5.2, §5.3, §6).
//!
//! [`MajorityConfig`] is a voter set in which any majority is a quorum. [`JointConfig`] holds one or two such
//! sets: during a joint membership change, every decision needs a majority of both the old and the new
//! voters. [`Membership`] adds the learners, which receive the log but do not vote.

mod change;
mod joint;
mod voters;

pub use change::{ChangeError, ChangeFormat, ChangeStep, ConfChange, Transition};
pub use joint::JointConfig;
pub use voters::MajorityConfig;
pub(crate) use voters::VoteResult;

use alloc::{string::ToString, vec::Vec};

use crate::types::NodeId;

/// The members of a cluster, and their roles in it.
///
/// Every snapshot includes the membership, because compaction discards the membership change entries (§7).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[doc(alias = "ConfState")]
pub struct Membership {
    /// The voters.
    pub voters: JointConfig,
    /// The learners, sorted by ID. They receive the log but do not vote (thesis §4.2.1).
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::nodes"))]
    pub learners: Vec<NodeId>,
    /// Outgoing voters that become learners when the joint configuration ends, sorted by ID.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::nodes"))]
    pub learners_next: Vec<NodeId>,
    /// Whether the leader automatically leaves the joint configuration once it is committed.
    pub auto_leave: bool,
}

impl Membership {
    /// The membership of a new cluster with these voters.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        let incoming = MajorityConfig::new(voters.into_iter().collect());
        Self { voters: JointConfig { incoming, outgoing: MajorityConfig::default() }, ..Self::default() }
    }

    /// Whether there are any voters. A node that joins with empty storage knows none at first.
    pub(crate) fn is_known(&self) -> bool {
        !self.voters.incoming.nodes().is_empty()
    }

    /// Whether `node` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(node) || self.learners.contains(&node)
    }

    /// All members, sorted by ID and without duplicates.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        let mut all: Vec<_> = self.voters.nodes().chain(self.learners.iter().copied()).collect();
        all.sort_unstable();
        all.dedup();
        all.into_iter()
    }
}

impl core::fmt::Display for Membership {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ");
        write!(f, "voters=[{}]", list(self.voters.incoming.nodes()))?;
        if self.voters.is_joint() {
            write!(f, " outgoing=[{}]", list(self.voters.outgoing.nodes()))?;
        }
        if !self.learners.is_empty() {
            write!(f, " learners=[{}]", list(&self.learners))?;
        }
        if !self.learners_next.is_empty() {
            write!(f, " learners_next=[{}]", list(&self.learners_next))?;
        }
        if self.auto_leave { f.write_str(" auto_leave") } else { Ok(()) }
    }
}
