//! The library's own replicated data: the members of the cluster, and the placement of its groups. They are
//! the state of a group of their own, so that no failure of a user's state can block them. Nothing here does
//! I/O.
//!
//! Both tables contain the **desired** state. An operation such as `remove` only changes a table. The leader
//! of each group then changes the group's Raft membership step by step, and records in the table when it has
//! finished. If the leader fails in between, the next one continues.

mod address;
mod cluster;

mod initial_members;
mod members;
mod placement;
mod server_id;

pub(crate) use self::{
    address::OptionalAddress,
    cluster::{ClusterMetadata, ForceNewCluster, MetadataCommand, MetadataReply},
    initial_members::{InitialMember, InitialMembers, MemberInfo},
    members::{Member, MemberChange, MemberReply, MemberState, MemberTable, NewMember},
    placement::{GroupChange, GroupReply, Placement, Skip},
    server_id::ServerId,
};
