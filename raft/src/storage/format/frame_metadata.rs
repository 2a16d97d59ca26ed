//! Additional data in a frame, stored like an entry before the frame's real entries.

use super::{
    codec::{Fields, Put},
    frame::FramePurpose,
    index::Index,
};
use crate::{
    consensus::{Membership, NodeId},
    group::GroupId,
};

/// The group's replica on this server, and the members of the group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct GroupDescription {
    /// The id of the replica, or `None` if it was not given when the group was opened.
    pub(crate) replica: Option<NodeId>,
    /// The membership in the current snapshot or, without one, when the group was created.
    pub(crate) membership: Membership,
}

/// Additional data in a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FrameMetadata {
    /// The description of the group, in frames that set the beginning of its log.
    GroupDescription(GroupDescription),
    /// The removed replicas, which must never be created again.
    Removed(Vec<(GroupId, NodeId)>),
    Index(Index),
}

impl FrameMetadata {
    /// Returns the size of the encoded metadata record.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::GroupDescription(GroupDescription { membership, .. }) => {
                let Membership { voters, learners, learners_next, .. } = membership;
                let nodes = voters.incoming.nodes().len() + voters.outgoing.nodes().len();
                8 * (6 + nodes + learners.len() + learners_next.len())
            }
            Self::Removed(replicas) => 12 * replicas.len(),
            Self::Index(index) => index.bytes(),
        }
    }

    pub(crate) fn put(&self, buffer: &mut Vec<u8>) {
        match self {
            Self::GroupDescription(GroupDescription { replica, membership }) => {
                // No node has the id 0.
                buffer.put_u64(replica.map_or(0, |replica| replica.0));
                buffer.put_membership(membership);
            }
            Self::Index(index) => index.put(buffer),
            Self::Removed(replicas) => {
                for (group, replica) in replicas {
                    buffer.put_u32(group.0);
                    buffer.put_u64(replica.0);
                }
            }
        }
    }

    /// Decodes the metadata record of a frame with this purpose, or returns `None` if it is invalid.
    pub(crate) fn take(purpose: FramePurpose, bytes: &[u8]) -> Option<Self> {
        match purpose {
            FramePurpose::Compact(_) | FramePurpose::Install(_) => {
                Self::description(bytes).map(Self::GroupDescription)
            }
            FramePurpose::Remove | FramePurpose::Gc(_) => Self::removed(bytes).map(Self::Removed),
            FramePurpose::Index | FramePurpose::Trailer => Index::take(bytes).map(Self::Index),
            FramePurpose::Write
            | FramePurpose::Close
            | FramePurpose::Seal
            | FramePurpose::Repair
            | FramePurpose::Truncate(_)
            | FramePurpose::Unconfirmed(..) => None,
        }
    }

    fn description(bytes: &[u8]) -> Option<GroupDescription> {
        let mut fields = Fields(bytes);
        let replica = Some(fields.u64()?).filter(|&replica| replica != 0).map(NodeId);
        let membership = fields.membership()?;
        fields.0.is_empty().then_some(GroupDescription { replica, membership })
    }

    fn removed(bytes: &[u8]) -> Option<Vec<(GroupId, NodeId)>> {
        if !bytes.len().is_multiple_of(12) {
            return None;
        }
        let mut fields = Fields(bytes);
        (0..bytes.len() / 12).map(|_| Some((GroupId(fields.u32()?), NodeId(fields.u64()?)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(metadata: &FrameMetadata) -> Vec<u8> {
        let mut bytes = Vec::new();
        metadata.put(&mut bytes);
        assert_eq!(bytes.len(), metadata.bytes());
        bytes
    }

    #[test]
    fn a_note_is_read_back() {
        let mut membership = Membership::of_voters([1, 2, 3].map(NodeId));
        membership.learners = vec![NodeId(9)];
        let description = GroupDescription { replica: Some(NodeId(1 << 32 | 7)), membership };
        let written = bytes(&FrameMetadata::GroupDescription(description.clone()));
        assert_eq!(FrameMetadata::description(&written), Some(description));
        assert_eq!(FrameMetadata::description(&written[1..]), None);

        let removed = vec![(GroupId(3), NodeId(7)), (GroupId(u32::MAX), NodeId(u64::MAX))];
        let written = bytes(&FrameMetadata::Removed(removed.clone()));
        assert_eq!(FrameMetadata::removed(&written), Some(removed));
        assert_eq!(FrameMetadata::removed(&written[1..]), None);
    }
}
