//! Membership changes: transitions from one [`Membership`] to the next (§6, thesis §4.3).

use alloc::{boxed::Box, vec, vec::Vec};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{JointConfig, MajorityConfig, Membership};
use crate::{entry::Entry, error::UsageError, ready::AppliedConfChange, types::NodeId};

/// A membership change, as stored in the log.
///
/// A single step changes at most one voter. It can take effect at once, because every majority before it
/// overlaps with every majority after it (thesis §4.1). Any other change goes through a joint configuration,
/// in which both the old and the new majority must agree (§6).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ConfChange {
    /// How the change takes effect.
    pub transition: Transition,
    /// The steps, applied in order. A change with no steps and `Transition::Auto` exits the joint
    /// configuration.
    pub steps: Vec<ChangeStep>,
    /// Opaque bytes, returned to the proposer when the change is applied.
    pub context: Bytes,
    /// The membership to which the change applies. Leave this `None` in a proposal: the leader fills it in.
    ///
    /// No log entry records the initial members, so a node that joins with empty storage learns the
    /// membership from this field. It is absent from changes appended by a raft-rs leader, and from the
    /// change that automatically leaves a joint configuration.
    #[cfg_attr(feature = "serde", serde(deserialize_with = "crate::codec::serde::base"))]
    pub base: Option<Box<Membership>>,
    /// The raft-rs encoding to use for a single-step change. Other changes always use `ConfChangeV2`.
    pub format: ChangeFormat,
}

/// The two protobuf encodings of a membership change in raft-rs. Many raft-rs applications support only one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ChangeFormat {
    /// `ConfChange`. This is the default, with ID 0.
    V1 {
        /// An arbitrary number, which neither Quorate nor raft-rs interprets.
        id: u64,
    },
    /// `ConfChangeV2`.
    V2,
}

impl Default for ChangeFormat {
    fn default() -> Self {
        Self::V1 { id: 0 }
    }
}

/// Set in the first byte of an encoded change if it has a [`base`](ConfChange::base).
const HAS_BASE: u8 = 0x80;
/// Tags that replace the transition byte for a single-step change with a non-default format.
const SINGLE_V2: u8 = 3;
const SINGLE_WITH_ID: u8 = 4;

/// How the cluster moves from the old membership to the new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Transition {
    /// A single step takes effect directly. Multiple steps go through a joint configuration, which the leader
    /// leaves automatically.
    #[default]
    Auto = 0,
    /// Always uses a joint configuration, which the leader leaves automatically.
    Implicit = 1,
    /// Always uses a joint configuration, which stays in effect until [`ConfChange::leave_joint`] is
    /// proposed.
    Explicit = 2,
}

/// One step of a membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ChangeStep {
    /// Adds a voter, or promotes a learner.
    AddVoter(NodeId),
    /// Adds a learner, or demotes a voter.
    AddLearner(NodeId),
    /// Removes a node from the cluster.
    Remove(NodeId),
}

/// The reason a change is invalid for the current membership.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// A joint configuration is in effect.
    #[error("already in a joint configuration; leave it first")]
    AlreadyJoint,
    /// No joint configuration is in effect.
    #[error("there is no joint configuration to leave")]
    NotJoint,
    /// The change would leave no voters.
    #[error("the change would remove the last voter")]
    NoVoters,
    /// The membership is empty, and the change has no [`base`](ConfChange::base) because a raft-rs leader
    /// appended it. Applying it would turn the added node into a separate cluster.
    #[error("this node does not know any voters yet; start it with the initial membership")]
    NotBootstrapped,
    /// 0 is not a valid node ID.
    #[error("node 0 cannot be a member; node IDs must be nonzero")]
    ZeroId,
}

crate::debug_with_message!(ChangeError: AlreadyJoint, NotJoint, NoVoters, NotBootstrapped, ZeroId);

impl ConfChange {
    /// Creates a single-step change, which needs no joint configuration.
    #[must_use]
    pub fn single(step: ChangeStep) -> Self {
        Self { steps: vec![step], ..Self::default() }
    }

    /// Creates a change with multiple steps.
    pub fn of(steps: impl IntoIterator<Item = ChangeStep>, transition: Transition) -> Self {
        Self { transition, steps: steps.into_iter().collect(), ..Self::default() }
    }

    /// The change that leaves a joint configuration.
    #[must_use]
    pub fn leave_joint() -> Self {
        Self::default()
    }

    /// Whether this change leaves a joint configuration.
    #[must_use]
    pub fn is_leave(&self) -> bool {
        self.transition == Transition::Auto && self.steps.is_empty()
    }

    fn is_joint(&self) -> bool {
        self.transition != Transition::Auto || self.steps.len() > 1
    }

    /// The step of a change that needs no joint configuration.
    pub(crate) fn single_step(&self) -> Option<ChangeStep> {
        if self.is_joint() { None } else { self.steps.first().copied() }
    }

    /// Encodes the change as entry data: the transition or format, the step count, each step's kind and node,
    /// the optional base, and the context.
    ///
    /// This differs from the raft-rs encoding. Use `wire::decode_entry` to convert raft-rs entries.
    #[must_use]
    pub fn to_data(&self) -> Bytes {
        let mut data = BytesMut::new();
        let has_base = if self.base.is_some() { HAS_BASE } else { 0 };
        match (self.single_step(), self.format) {
            (Some(_), ChangeFormat::V2) => data.put_u8(SINGLE_V2 | has_base),
            (Some(_), ChangeFormat::V1 { id: id @ 1.. }) => {
                data.put_u8(SINGLE_WITH_ID | has_base);
                data.put_u64(id);
            }
            _ => data.put_u8(self.transition as u8 | has_base),
        }
        data.put_u32(u32::try_from(self.steps.len()).unwrap_or(u32::MAX));
        for step in &self.steps {
            let (kind, node) = match step {
                ChangeStep::AddVoter(node) => (0, node),
                ChangeStep::Remove(node) => (1, node),
                ChangeStep::AddLearner(node) => (2, node),
            };
            data.put_u8(kind);
            data.put_u64(node.0);
        }
        if let Some(base) = &self.base {
            put_membership(&mut data, base);
        }
        data.put_slice(&self.context);
        data.freeze()
    }

    /// Decodes a change. Returns `None` if `encoded` is malformed.
    #[must_use]
    pub fn from_data(encoded: &Bytes) -> Option<Self> {
        let mut data = encoded.clone();
        let first = data.try_get_u8().ok()?;
        let mut change = Self::default();
        match first & !HAS_BASE {
            0 => {}
            1 => change.transition = Transition::Implicit,
            2 => change.transition = Transition::Explicit,
            SINGLE_V2 => change.format = ChangeFormat::V2,
            SINGLE_WITH_ID => change.format = ChangeFormat::V1 { id: data.try_get_u64().ok()? },
            _ => return None,
        }
        let count = data.try_get_u32().ok()?;
        for _ in 0..count {
            let kind = data.try_get_u8().ok()?;
            let node = NodeId(data.try_get_u64().ok()?);
            change.steps.push(match kind {
                0 => ChangeStep::AddVoter(node),
                1 => ChangeStep::Remove(node),
                2 => ChangeStep::AddLearner(node),
                _ => return None,
            });
        }
        if first & HAS_BASE != 0 {
            change.base = Some(Box::new(take_membership(&mut data)?));
        }
        change.context = data;
        // Accept only the canonical encoding, so that the entry is identical on all nodes.
        (change.to_data() == encoded).then_some(change)
    }
}

/// Encodes four length-prefixed node lists, followed by `auto_leave`.
fn put_membership(data: &mut BytesMut, membership: &Membership) {
    let Membership { voters, learners, learners_next, auto_leave } = membership;
    for nodes in [voters.incoming.nodes(), voters.outgoing.nodes(), learners, learners_next] {
        data.put_u32(u32::try_from(nodes.len()).unwrap_or(u32::MAX));
        for node in nodes {
            data.put_u64(node.0);
        }
    }
    data.put_u8(u8::from(*auto_leave));
}

fn take_membership(data: &mut Bytes) -> Option<Membership> {
    let mut nodes = || -> Option<Vec<NodeId>> {
        let count = data.try_get_u32().ok()?;
        (0..count).map(|_| data.try_get_u64().ok().map(NodeId)).collect()
    };
    let mut majority = || nodes().map(MajorityConfig::new);
    let voters = JointConfig { incoming: majority()?, outgoing: majority()? };
    let learners = nodes()?;
    let learners_next = nodes()?;
    let auto_leave = data.try_get_u8().ok()? == 1;
    Some(Membership { voters, learners, learners_next, auto_leave })
}

impl Membership {
    /// Returns the membership after `change`. The result, including any error, is the same on all nodes.
    ///
    /// # Errors
    /// [`ChangeError`] if the change is not possible in this membership.
    pub fn after(&self, change: &ConfChange) -> Result<Self, ChangeError> {
        let node = |step: &ChangeStep| match step {
            ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node) => *node,
        };
        if change.steps.iter().any(|step| node(step).0 == 0) {
            return Err(ChangeError::ZeroId);
        }
        self.after_steps(change)
    }

    /// Applies the committed change in `entry`. It may come from a raft-rs leader, which validates less
    /// strictly.
    ///
    /// If the change has a base, the base is used instead of `self`. The two differ only on a node that was
    /// not started with the initial members.
    pub(crate) fn after_committed(&self, entry: &Entry) -> Result<AppliedConfChange, UsageError> {
        let id = entry.id;
        let change = ConfChange::from_data(entry.data()).ok_or(UsageError::UnreadableChange { id })?;
        let base = change.base.as_deref().unwrap_or(self);
        // If this node's voters that are not in `base` form a quorum, they may have elected their own leader.
        // That leader's entries could have the same IDs as the cluster's, so log matching would not detect
        // the divergence.
        if self.is_known() && self.voters.is_quorum(|voter| !base.contains(voter)) {
            return Err(UsageError::OtherCluster { id });
        }
        Ok(AppliedConfChange { id, result: base.after_steps(&change), change })
    }

    fn after_steps(&self, change: &ConfChange) -> Result<Self, ChangeError> {
        if !self.is_known() {
            return Err(ChangeError::NotBootstrapped);
        }
        if change.is_leave() {
            return self.after_joint();
        }
        if self.voters.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        let mut next = self.clone();
        if change.is_joint() {
            next.voters.outgoing = self.voters.incoming.clone();
            next.auto_leave = change.transition != Transition::Explicit;
        }
        for step in &change.steps {
            next.take(*step);
        }
        if next.voters.incoming.nodes().is_empty() {
            return Err(ChangeError::NoVoters);
        }
        debug_assert!(
            next.voters.is_joint()
                || symmetric_difference_len(&self.voters.incoming, &next.voters.incoming) <= 1,
            "majorities of [{self}] and [{next}] may not overlap"
        );
        Ok(next)
    }

    fn after_joint(&self) -> Result<Self, ChangeError> {
        if !self.voters.is_joint() {
            return Err(ChangeError::NotJoint);
        }
        let mut learners = [&self.learners[..], &self.learners_next[..]].concat();
        learners.sort_unstable();
        let voters =
            JointConfig { incoming: self.voters.incoming.clone(), outgoing: MajorityConfig::default() };
        Ok(Self { voters, learners, learners_next: Vec::new(), auto_leave: false })
    }

    fn take(&mut self, step: ChangeStep) {
        let (ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node)) = step;
        if node.0 == 0 {
            // 0 is not a valid ID. Skip the step and apply the others, for compatibility with raft-rs.
            return;
        }
        let mut voters = self.voters.incoming.nodes().to_vec();
        voters.retain(|voter| *voter != node);
        self.learners.retain(|learner| *learner != node);
        self.learners_next.retain(|learner| *learner != node);
        match step {
            ChangeStep::AddVoter(_) => voters.push(node),
            // Thesis §4.2.2: the node is still an outgoing voter, so its demotion is deferred until the joint
            // configuration ends.
            ChangeStep::AddLearner(_) if self.voters.outgoing.contains(node) => self.learners_next.push(node),
            ChangeStep::AddLearner(_) => self.learners.push(node),
            ChangeStep::Remove(_) => {}
        }
        self.learners.sort_unstable();
        self.learners_next.sort_unstable();
        self.voters.incoming = MajorityConfig::new(voters);
        let votes = self.voters.incoming.contains(node);
        let learns = self.learners.contains(&node);
        debug_assert!(!(votes && learns), "{node} is a voter and a learner after {step:?}");
    }
}

/// The number of nodes that are in only one of the two sets.
fn symmetric_difference_len(one: &MajorityConfig, other: &MajorityConfig) -> usize {
    let only_in = |one: &MajorityConfig, other: &MajorityConfig| {
        one.nodes().iter().filter(|node| !other.contains(**node)).count()
    };
    only_in(one, other) + only_in(other, one)
}

#[cfg(test)]
mod tests;
