//! The library's own replicated data: the members of the cluster, the placement of its groups, and each group's epoch and
//! version. Nothing here does I/O.
//!
//! Both tables contain the **desired** state. An operation such as `remove` only changes a table. The leader of each group
//! then changes the group's Raft membership step by step, and records in the table when it has finished. If the leader
//! fails in between, the next one continues.

pub(crate) mod codec;
mod initial_members;
mod members;
mod placement;
mod skip;
mod system;

#[cfg(test)]
pub(crate) use self::placement::PlacementTargets;
pub(crate) use self::{
    initial_members::{Admission, InitialMember, InitialMembers},
    members::{Member, MemberChange, MemberReply, MemberState, MemberTable, NewMember},
    placement::{GroupChange, GroupReply, Placement},
    skip::{Call, Method, Skip, Suspended},
    system::{ClusterMetadata, Supersede, SystemCommand, SystemReply, SystemSnapshot, SystemState},
};
