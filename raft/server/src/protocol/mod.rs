//! The requests that clients and other servers send to a server, and its responses: see
//! `docs/wire-format.md`.
//!
//! [`Request`] and [`Response`] are the wire types. They are [encoded](codec) with postcard, so add new variants at
//! the end. Callers and handlers use the typed requests in [`rpc`] instead.

mod admin;
mod batch;
mod error;
mod group;
mod peer;
mod permissions;
pub(crate) mod rpc;
mod timing;
mod without_nonce;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use self::admin::RejectionCause;
pub(crate) use self::{
    admin::{AdminCommand, AdminRequest, GROUPS_MAX},
    batch::{BATCH_BYTES, BATCH_MAX, Batch, batch_len, is_batch_due},
    error::{ErrorResponse, RpcError},
    group::{GroupRequest, Read, ReadReply, ReadResult, Replies, Topology, reply_size},
    peer::{
        AnnounceReply, BootstrapState, LogSummaries, PeerRequest, ReplicaProgress, ReplicaSummary,
        VersionSupport,
    },
    rpc::Rpc,
    timing::{
        AWAIT_LEADER_TIMEOUT, BACKLOG_TIMEOUT, CALL_TIMEOUT, CLIENT_IDLE_TIMEOUT, DEAD_PONGS,
        DOWNLOAD_TIMEOUT, LAST_FAILURE_LIFETIME, LOCAL_WATCH_TIMEOUT, NO_LEADER_TIMEOUT, PONG_INTERVAL,
        QUIET_PONGS, REDIAL_BACKOFF_MAX, REROUTE_AFTER, SERVER_IDLE_TIMEOUT, STALL_TIMEOUT,
        STORAGE_FULL_GRACE, SUSPECT_PONGS, WATCH_TIMEOUT,
    },
};
pub(crate) use crate::sessions::Reply;
use crate::{group::GroupId, metadata::ServerId, node::RejectionReason, tcp::Role, util::codec};

/// A request to a server. The first two variants are client requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A request to a group, which may be the main group. A server without a replica forwards commands and
    /// reads.
    Group {
        group: GroupId,
        request: GroupRequest,
    },
    /// Looks up a group by name. The response is [`Response::Group`].
    ///
    /// If there is no such group, the response is [`Response::NoGroup`], and the caller tries another server
    /// or waits for the group to be created. With `must_exist`, a server that knows no leader rejects the
    /// request, and a missing group fails it.
    FindGroup {
        name: String,
        must_exist: bool,
    },
    Admin(AdminRequest),
    Peer(PeerRequest),
}

/// A server's response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The responses to a batch of commands, excluding any already sent in [`Partial`](Self::Partial)
    /// responses.
    Applied(Replies),
    Read(ReadReply),
    Topology(Topology),
    /// The request was definitely not executed. `redirect` is the address of a server that may be able to
    /// execute it.
    Rejected {
        reason: RejectionReason,
        redirect: Option<String>,
    },
    /// The outcome is unknown: the request may have been executed, or may be executed later.
    Unknown,
    /// The request failed and is not retryable. The message says what to do.
    Failed(String),
    /// The server cannot decode the request.
    NotUnderstood,
    /// The server does not belong to a cluster yet.
    NoMember,
    /// No group with this name exists, as far as the server knows.
    NoGroup,
    Done,
    /// The result is not ready yet, and the caller must retry. The string describes what the server is
    /// waiting for, and may be empty.
    InProgress(String),
    Group(GroupId),
    /// The updated list of server addresses. A server pushes this with the ID [`NOTICE_ID`] on every
    /// connection that has sent it a [group request](Request::Group).
    Members(Vec<String>),
    /// Some of the responses to a batch of commands, when they do not all fit in one message. The rest follow
    /// with the same ID.
    Partial(Replies),
    /// The server runs no replica of the group, and cannot forward the request to one.
    NoReplica,
    GroupRemoved,
    /// The request requires this role, but the caller has a less privileged one.
    Forbidden(Role),
    /// The JSON-encoded result of an [`AdminRequest`] or a [`PeerRequest`]. Unknown fields are ignored for
    /// compatibility across releases.
    Value(Bytes),
    /// The next chunk of a download. More responses follow with the same ID, ending with [`Done`](Self::Done)
    /// or [`Failed`](Self::Failed).
    Chunk(Bytes),
    /// Consecutive entries, each encoded by [`wire::encode_entry`](crate::consensus::wire::encode_entry).
    Entries(Vec<Bytes>),
    /// The requesting server has been removed from the cluster.
    Removed,
    /// The joining server's address is already registered to the given member.
    AddressTaken(ServerId),
    /// An admin request was rejected. The message says what to do.
    OperationRejected(RejectionCause, String),
}

/// The request ID for unsolicited messages from the server.
pub(crate) const NOTICE_ID: u64 = u64::MAX;

/// The size of the ID that prefixes each request and its response. The client chooses the IDs, and the server
/// may respond in any order.
pub(crate) const ID_BYTES: usize = 8;

/// Encodes a request or response as a frame body.
pub(crate) fn encode(id: u64, message: &impl Serialize) -> Vec<u8> {
    let mut body = Vec::new();
    append(id, message, &mut body);
    body
}

/// Like [`encode`], but appends the frame body to `out`.
pub(crate) fn append(id: u64, message: &impl Serialize, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.to_be_bytes());
    codec::append(message, out);
}

/// Decodes a frame body into its ID and, if decodable, its message. Returns `None` if the body is too short
/// to hold an ID.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Option<(u64, Option<T>)> {
    let (id, message) = body.split_first_chunk::<ID_BYTES>()?;
    Some((u64::from_be_bytes(*id), codec::decode(message).ok()))
}

/// Like [`decode`], but also understands the bootstrap requests of a cluster that has no nonce.
pub(crate) fn decode_request(body: &[u8]) -> Option<(u64, Option<Request>)> {
    let (id, request) = decode(body)?;
    Some((id, request.or_else(|| without_nonce::decode_bootstrap(&body[ID_BYTES..]))))
}

impl Request {
    /// Returns the enclosed group request, if any.
    pub(crate) const fn for_group(&self) -> Option<&GroupRequest> {
        if let Self::Group { request, .. } | Self::Peer(PeerRequest::Forwarded { request, .. }) = self {
            Some(request)
        } else {
            None
        }
    }
}

impl From<AdminRequest> for Request {
    fn from(request: AdminRequest) -> Self {
        Self::Admin(request)
    }
}

impl From<PeerRequest> for Request {
    fn from(request: PeerRequest) -> Self {
        Self::Peer(request)
    }
}

impl Response {
    /// Wraps `value` in [`Value`](Self::Value). All reply types are serializable as JSON.
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::Value(serde_json::to_vec(value).unwrap_or_default().into())
    }

    /// Returns a rejection without a redirect.
    pub(crate) const fn rejected(reason: RejectionReason) -> Self {
        Self::Rejected { reason, redirect: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::Consistency, sessions::SessionResponse};

    #[test]
    fn client_messages_match_documented_encoding() {
        let read = |read| GroupRequest::Read {
            reads: Batch(vec![read]),
            consistency: Consistency::Linearizable,
            in_background: false,
        };
        let watch = Read::Watch { query: "do".into(), seen: "ok".into() };
        let requests: [(Request, &[u8]); 7] = [
            (
                GroupRequest::Propose(Batch(vec!["do".into()])).to(GroupId::MAIN),
                &[1, 0, 1, 0, 1, 2, b'd', b'o'],
            ),
            (read(Read::Query("do".into())).to(GroupId(3)), &[1, 0, 3, 1, 1, 0, 2, b'd', b'o', 0, 0]),
            (read(watch).to(GroupId(3)), &[1, 0, 3, 1, 1, 1, 2, b'd', b'o', 2, b'o', b'k', 0, 0]),
            (read(Read::State).to(GroupId::MAIN), &[1, 0, 1, 1, 1, 2, 0, 0]),
            (GroupRequest::Topology.to(GroupId::MAIN), &[1, 0, 1, 2]),
            (AdminRequest::ServerStatus.into(), &[1, 2, 0]),
            (AdminRequest::Groups { after: GroupId(5) }.into(), &[1, 2, 2, 5]),
        ];
        for (request, bytes) in requests {
            assert_eq!(encode(7, &request), [&[0, 0, 0, 0, 0, 0, 0, 7], bytes].concat(), "{request:?}");
        }
        let responses: [(Response, &[u8]); 6] = [
            (
                Response::Applied(vec![Some(SessionResponse::Applied(Reply::User("ok".into()))), None]),
                &[1, 0, 2, 1, 0, 0, 2, b'o', b'k', 0],
            ),
            (
                Response::Read(ReadReply { results: vec![ReadResult::Value("ok".into())], index: 9 }),
                &[1, 1, 1, 0, 2, b'o', b'k', 9],
            ),
            (Response::rejected(RejectionReason::NotLeader), &[1, 3, 1, 0]),
            (Response::Unknown, &[1, 4]),
            (Response::NotUnderstood, &[1, 6]),
            (Response::Value("{}".into()), &[1, 17, 2, b'{', b'}']),
        ];
        for (response, bytes) in responses {
            assert_eq!(codec::encode(&response), bytes, "{response:?}");
        }
    }
}
