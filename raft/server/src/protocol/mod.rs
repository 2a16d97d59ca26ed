//! The requests that clients and other servers send to a server, and its responses: see
//! `docs/wire-format.md`.
//!
//! This module contains only data, and the table of [permissions]. The values are [encoded](codec) with
//! postcard, so add new variants at the end.

mod admin;
mod batch;
mod group;
mod peer;
mod permissions;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use self::{
    admin::{AdminCommand, AdminRequest, ReplicaDigest, StateHash},
    batch::{BATCH_BYTES, BATCH_MAX, Batch, batch_len, is_batch_due},
    group::{GroupRequest, Read, ReadResult, Replies, Topology, reply_size},
    peer::{
        AnnounceReply, BootstrapState, LogSummaries, PeerRequest, ReplicaProgress, ReplicaSummary,
        VersionSupport,
    },
};
pub(crate) use crate::sessions::Reply;
use crate::{group::GroupId, metadata::ServerId, node::RejectionReason, tcp::Role, util::codec};

/// The interval at which a server that owes a response sends pongs, and at which its client checks for them. Both
/// count intervals and not time, so that a pause of their own process does not count.
pub(crate) const PONG_INTERVAL: Duration = Duration::from_millis(250);

/// A server that is alive counts as stalled if it serves nothing for this time. It then rejects the reads that have
/// not started, and clients take their reads elsewhere. After a shorter overload they stay, so that the reads of a
/// read replica do not move to a voter.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A request to a server. The first two are those of clients.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A request to a group, which may be the main group. A server without a replica forwards commands and
    /// reads.
    Group {
        group: GroupId,
        request: GroupRequest,
    },
    /// Looks up the group with this name. Answered by [`Response::Group`].
    ///
    /// If there is none, the response is [`Response::NoGroup`], and the caller asks another server or waits
    /// until the group is created. With `must_exist`, only a server with a leader responds, and the request
    /// fails in that case.
    FindGroup {
        name: String,
        must_exist: bool,
    },
    Admin(AdminRequest),
    Peer(PeerRequest),
}

/// The response of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The responses to a batch of commands, after those in [`Partial`](Self::Partial) responses.
    Applied(Replies),
    /// The results of the first reads of a batch, at least one. The client sends the others again. The state
    /// contained no command after `index`.
    Read {
        results: Vec<ReadResult>,
        index: u64,
    },
    Topology(Topology),
    /// The request was certainly not executed. `redirect` is the address of a server that may be able to.
    Rejected {
        reason: RejectionReason,
        redirect: Option<String>,
    },
    /// It is unknown whether the request was executed, or will still be.
    Unknown,
    /// The request has failed, and repeating it does not help. The text says what to do.
    Failed(String),
    /// The server cannot decode the request.
    NotUnderstood,
    /// The server does not belong to a cluster yet.
    NoMember,
    /// No group with this name exists, as far as the server knows.
    NoGroup,
    Done,
    /// The result is not ready yet. The caller must repeat the request. The text says what the server waits
    /// for, or is empty.
    InProgress(String),
    Group(GroupId),
    /// The addresses of the servers have changed to these. A server sends this by itself, with the id
    /// [`NOTICE_ID`], on each connection on which it has received a [request to a group](Request::Group).
    Members(Vec<String>),
    /// The next responses to a batch of commands, if all of them are too large for one message. More follow
    /// with the same id.
    Partial(Replies),
    /// The server runs no replica of the group, and cannot forward the request to one.
    NoReplica,
    GroupRemoved,
    /// The request needs this role, and the caller has a weaker one.
    Forbidden(Role),
    /// The value that an [`AdminRequest`] or a [`PeerRequest`] returns, as JSON. Releases ignore each other's
    /// unknown fields.
    Value(Bytes),
    /// The next part of a download. More responses follow with the same id, up to [`Done`](Self::Done) or
    /// [`Failed`](Self::Failed).
    Chunk(Bytes),
    /// Consecutive entries, each encoded by [`wire::encode_entry`](crate::consensus::wire::encode_entry).
    Entries(Vec<Bytes>),
    /// The server that has sent the request was removed from the cluster.
    Removed,
    /// This member is listed at the address of the server that wants to join.
    AddressTaken(ServerId),
    /// The request of an operator is refused. The text says what to do.
    OperationRejected(RejectionCause, String),
}

/// Why an `Admin`'s request was [refused](crate::admin::AdminError::Rejected).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RejectionCause {
    /// It is not possible in this cluster, such as the removal of the last voter. This is also the cause of
    /// all failures that have no other one.
    NotPossible,
    /// No such server belongs to the cluster, or it is being removed, or cannot have replicas.
    UnknownServer,
    /// There is no such group, or it was removed.
    UnknownGroup,
    /// The role of this program's secret or certificate does not allow it.
    Forbidden,
    /// It relies on a server that is down, behind or damaged. Try again when that is healthy.
    Unhealthy,
    /// Another operation has changed the same server or replica meanwhile.
    Conflict,
    /// The server has stopped waiting for it, but the cluster continues it. Repeat it to wait again.
    TooSlow,
    /// The backup could not be copied or written.
    BackupFailed,
}

/// Why a server does not return what was requested. Each variant becomes the [`Response`] of the same name.
pub(crate) enum ErrorResponse {
    Rejected { reason: RejectionReason, redirect: Option<String> },
    Unknown,
    Failed(String),
    InProgress(String),
    NoReplica,
    GroupRemoved,
    Removed,
    AddressTaken(ServerId),
    OperationRejected(RejectionCause, String),
}

impl From<RejectionReason> for ErrorResponse {
    fn from(reason: RejectionReason) -> Self {
        Self::Rejected { reason, redirect: None }
    }
}

impl From<ErrorResponse> for Response {
    fn from(rejection: ErrorResponse) -> Self {
        match rejection {
            ErrorResponse::Rejected { reason, redirect } => Self::Rejected { reason, redirect },
            ErrorResponse::Unknown => Self::Unknown,
            ErrorResponse::Failed(reason) => Self::Failed(reason),
            ErrorResponse::InProgress(text) => Self::InProgress(text),
            ErrorResponse::NoReplica => Self::NoReplica,
            ErrorResponse::GroupRemoved => Self::GroupRemoved,
            ErrorResponse::Removed => Self::Removed,
            ErrorResponse::AddressTaken(by) => Self::AddressTaken(by),
            ErrorResponse::OperationRejected(cause, message) => Self::OperationRejected(cause, message),
        }
    }
}

/// The id of a response that belongs to no request.
pub(crate) const NOTICE_ID: u64 = u64::MAX;

/// The number of bytes of the id with which each request and its response begin. The client chooses the ids,
/// and the server may respond in any order.
pub(crate) const ID_BYTES: usize = 8;

/// Returns the body of a frame with a request or a response.
pub(crate) fn encode(id: u64, message: &impl Serialize) -> Vec<u8> {
    let mut body = Vec::new();
    append(id, message, &mut body);
    body
}

/// Appends such a body to `out`.
pub(crate) fn append(id: u64, message: &impl Serialize, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.to_be_bytes());
    codec::append(message, out);
}

/// Returns the id in the body of a frame, and the message if it can be decoded. `None` if the body has no id.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Option<(u64, Option<T>)> {
    let (id, message) = body.split_first_chunk::<ID_BYTES>()?;
    Some((u64::from_be_bytes(*id), codec::decode(message).ok()))
}

impl Request {
    /// Returns the request to a group that this one contains.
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
    /// Returns a [value](Self::Value). JSON can hold all types that answer requests.
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::Value(serde_json::to_vec(value).unwrap_or_default().into())
    }

    /// Returns a refusal that does not name another server.
    pub(crate) const fn rejected(reason: RejectionReason) -> Self {
        Self::Rejected { reason, redirect: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{node::Consistency, sessions::SessionResponse};

    #[test]
    fn the_messages_of_clients_have_the_bytes_that_are_documented() {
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
                Response::Read { results: vec![ReadResult::Value("ok".into())], index: 9 },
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
