//! Pairs each request with the type of its reply, for both the caller and the server. Downloads are not listed,
//! because they have many responses.
//!
//! A new request needs a variant of [`GroupRequest`], [`AdminRequest`] or [`PeerRequest`], which documents it, a line
//! in the table below, and a handler in `rpc/service.rs` or `rpc/group_service.rs`.

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{
    AdminCommand, AdminRequest, AnnounceReply, Batch, BootstrapState, ErrorResponse, GroupRequest,
    LogSummaries, PeerRequest, Read, ReadReply, ReplicaProgress, Replies, Request, Response, RpcError,
    Topology, VersionSupport,
};
use crate::{
    NodeId, env,
    group::GroupId,
    metadata::{MemberInfo, NewMember, OptionalAddress, ServerId},
    node::{Consistency, RejectionReason},
    status::{GroupStatus, ReplicaStatus, ServerStatus},
};

/// A request that has one reply.
pub(crate) trait Rpc: Into<Request> + Clone + Send + 'static {
    type Reply;

    fn encode(result: Result<Self::Reply, ErrorResponse>) -> Response;

    fn decode(response: Response) -> Result<Self::Reply, RpcError>;
}

/// Defines a type for each `Name { fields } -> Reply as ResponseVariant = request;`.
macro_rules! rpcs {
    ($($name:ident $({ $($field:ident: $type:ty),* })? -> $reply:ty as $variant:ident = $request:expr;)*) => {$(
        #[derive(Clone)]
        pub(crate) struct $name $(($(pub(crate) $type),*))?;

        impl From<$name> for Request {
            fn from($name $(($($field),*))?: $name) -> Self {
                $request.into()
            }
        }

        impl Rpc for $name {
            type Reply = $reply;

            fn encode(result: Result<$reply, ErrorResponse>) -> Response {
                result.map_or_else(Response::from, encoder!($variant))
            }

            fn decode(response: Response) -> Result<$reply, RpcError> {
                decode!($variant, response.into_result()?)
            }
        }
    )*};
}

/// The function that puts a reply into a variant of [`Response`]. `Value` holds JSON, and `Done` holds nothing.
macro_rules! encoder {
    (Value) => {
        |reply| Response::of(&reply)
    };
    (Done) => {
        |()| Response::Done
    };
    ($variant:ident) => {
        Response::$variant
    };
}

/// Takes the reply out of a variant of [`Response`].
macro_rules! decode {
    (Value, $response:expr) => {
        if let Response::Value(json) = $response { parse(&json) } else { mismatch() }
    };
    (Done, $response:expr) => {
        if let Response::Done = $response { Ok(()) } else { mismatch() }
    };
    ($variant:ident, $response:expr) => {
        if let Response::$variant(reply) = $response { Ok(reply) } else { mismatch() }
    };
}

rpcs! {
    Propose { group: GroupId, commands: Vec<Bytes> } -> Replies as Applied =
        GroupRequest::Propose(Batch(commands)).to(group);
    ReadState { group: GroupId, reads: Vec<Read>, consistency: Consistency, in_background: bool } -> ReadReply as Read =
        GroupRequest::Read { reads: Batch(reads), consistency, in_background }.to(group);
    GetTopology { group: GroupId } -> Topology as Topology = GroupRequest::Topology.to(group);
    AwaitLeader { group: GroupId } -> Topology as Topology = GroupRequest::AwaitLeader.to(group);
    FindGroup { name: String, must_exist: bool } -> GroupId as Group = Request::FindGroup { name, must_exist };

    GetServerStatus -> ServerStatus as Value = AdminRequest::ServerStatus;
    GetReplicaStatus { group: GroupId } -> ReplicaStatus as Value = AdminRequest::ReplicaStatus(group);
    ListGroups { after: GroupId } -> Vec<GroupStatus> as Value = AdminRequest::Groups { after };
    FindServer { name: String } -> ServerId as Value = AdminRequest::FindServer(name);
    AddDigest { group: GroupId } -> u64 as Value = AdminRequest::Digest(group);
    Execute { id: u64, command: AdminCommand } -> () as Done = AdminRequest::Execute { id, command };

    Bootstrap { from: String, state: BootstrapState } -> (BootstrapState, u64) as Value =
        PeerRequest::Bootstrap { from, state, clock_ms: env::unix_millis() };
    JoinOrdered { new_member: NewMember } -> MemberInfo as Value =
        PeerRequest::JoinOrdered { new_member, clock_ms: env::unix_millis() };
    Announce { server: ServerId, address: OptionalAddress } -> AnnounceReply as Value =
        PeerRequest::Announce { server, address };
    GetVersions { groups: Vec<GroupId> } -> Vec<VersionSupport> as Value = PeerRequest::Versions(groups);
    GetProgress { groups: Vec<GroupId> } -> Vec<ReplicaProgress> as Value = PeerRequest::Progress(groups);
    GetSummaries { groups: Vec<GroupId> } -> LogSummaries as Value = PeerRequest::Summaries(groups);
    GetEntries { group: GroupId, first: u64, last: u64 } -> Vec<Bytes> as Entries =
        PeerRequest::Entries { group, first, last };
    TransferLeader { group: GroupId, to: NodeId } -> () as Done = PeerRequest::TransferLeader { group, to };
    StopRemoved { group: GroupId } -> () as Done = PeerRequest::StopRemoved(group);
    CanExport { groups: Vec<GroupId> } -> Vec<Option<RejectionReason>> as Value = PeerRequest::CanExport(groups);
    Pause { millis: u32 } -> Vec<(GroupId, u64)> as Value = PeerRequest::Pause { millis };
    PromiseSkip { group: GroupId, index: u64, round: Option<u64> } -> Vec<NodeId> as Value =
        PeerRequest::PromiseSkip { group, index, round };
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, RpcError> {
    serde_json::from_slice(json)
        .map_err(|error| RpcError::Undecodable(format!("cannot decode the response ({error})")))
}

fn mismatch<T>() -> Result<T, RpcError> {
    Err(RpcError::Undecodable("server runs an incompatible release".to_owned()))
}
