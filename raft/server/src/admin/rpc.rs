//! Pairs each request that returns a value with its reply type, for both the caller and the server. The
//! requests are documented on [`AdminRequest`] and [`PeerRequest`].

use serde::{Serialize, de::DeserializeOwned};

use super::{GroupStatus, ReplicaStatus, ServerStatus};
use crate::{
    NodeId,
    client::{RpcError, value_in},
    env,
    group::GroupId,
    metadata::{MemberInfo, NewMember, OptionalAddress, ServerId},
    node::RejectionReason,
    protocol::{
        AdminRequest, AnnounceReply, BootstrapState, ErrorResponse, LogSummaries, PeerRequest,
        ReplicaProgress, Request, Response, VersionSupport,
    },
};

/// A request whose reply is a [`Response::Value`].
pub(crate) trait Rpc: Into<Request> + Clone {
    type Reply: Serialize + DeserializeOwned;

    fn encode(reply: Result<Self::Reply, ErrorResponse>) -> Response {
        reply.map_or_else(Into::into, |reply| Response::of(&reply))
    }

    fn decode(response: Response) -> Result<Self::Reply, RpcError> {
        value_in(response)
    }
}

macro_rules! rpcs {
    ($($name:ident $({ $($field:ident: $type:ty),* })? -> $reply:ty = $request:expr;)*) => {$(
        #[derive(Clone)]
        pub(crate) struct $name $(($(pub(crate) $type),*))?;

        impl Rpc for $name {
            type Reply = $reply;
        }

        impl From<$name> for Request {
            fn from($name $(($($field),*))?: $name) -> Self {
                $request.into()
            }
        }
    )*};
}

rpcs! {
    GetServerStatus -> ServerStatus = AdminRequest::ServerStatus;
    GetReplicaStatus { group: GroupId } -> ReplicaStatus = AdminRequest::ReplicaStatus(group);
    ListGroups { after: GroupId } -> Vec<GroupStatus> = AdminRequest::Groups { after };
    FindServer { name: String } -> ServerId = AdminRequest::FindServer(name);
    AddDigest { group: GroupId } -> u64 = AdminRequest::Digest(group);
    Bootstrap { from: String, state: BootstrapState } -> (BootstrapState, u64) =
        PeerRequest::Bootstrap { from, state, clock_ms: env::unix_millis() };
    Join { new_member: NewMember } -> MemberInfo =
        PeerRequest::Join { new_member, clock_ms: env::unix_millis() };
    Announce { server: ServerId, address: OptionalAddress } -> AnnounceReply = PeerRequest::Announce { server, address };
    GetVersions { groups: Vec<GroupId> } -> Vec<VersionSupport> = PeerRequest::Versions(groups);
    GetProgress { groups: Vec<GroupId> } -> Vec<ReplicaProgress> = PeerRequest::Progress(groups);
    GetSummaries { groups: Vec<GroupId> } -> LogSummaries = PeerRequest::Summaries(groups);
    CanExport { groups: Vec<GroupId> } -> Vec<Option<RejectionReason>> = PeerRequest::CanExport(groups);
    Pause { millis: u32 } -> Vec<(GroupId, u64)> = PeerRequest::Pause { millis };
    PromiseSkip { group: GroupId, index: u64, round: Option<u64> } -> Vec<NodeId> =
        PeerRequest::PromiseSkip { group, index, round };
}
