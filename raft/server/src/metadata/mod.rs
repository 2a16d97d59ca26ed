//! The library's own replicated data: the cluster's members and the placement of its groups. It lives in a
//! dedicated Raft group, so that a failed application state machine cannot block it. This module performs no
//! I/O.
//!
//! Both tables hold the **desired** state. An operation such as `remove` only changes a table. Each group's
//! leader then changes its Raft membership step by step, and records completion in the table. If the leader
//! fails partway through, the next one continues.

mod address;
mod cluster;
mod desired_members;
mod initial_members;
mod members;
mod placement;
mod server_id;

pub(crate) use self::{
    address::OptionalAddress,
    cluster::{ClusterMetadata, MetadataCommand, MetadataReply},
    desired_members::DesiredMembers,
    initial_members::{InitialMember, InitialMembers, MemberInfo, Nonce},
    members::{Member, MemberChange, MemberReply, MemberState, MemberTable, NewMember},
    placement::{ForceNewCluster, GroupChange, GroupReply, Placement, Skip},
    server_id::ServerId,
};
