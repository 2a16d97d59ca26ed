//! The requests that clients and other servers send to a server, and its responses: see `docs/wire-format.md`.
//!
//! This module contains only data, and the table of [permissions]. The values are [encoded](codec) with postcard, so add new variants at the end.

mod admin;
mod batch;
mod digest;
mod group;
mod permissions;
mod repair;
mod report;
mod startup;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use self::{
    admin::AdminRequest,
    batch::{BATCH_BYTES, BATCH_MAX, Batch, batch_len, is_batch_due},
    digest::{DigestRequest, DigestResponse, ReplicaDigest},
    group::{GroupRequest, Read, ReadResult, Reason, Replies, Routing, reply_size},
    repair::{RepairRequest, ReplicaSummary},
    report::{hexadecimal, to_json},
    startup::{BootstrapState, VersionSupport},
};
pub use self::{
    digest::Comparison,
    report::{
        DiskReport, EventReport, GroupOverview, GroupsReport, QuorumReport, ReplicaReport, ServerLoad,
        ServerReport,
    },
};
pub(crate) use crate::sessions::Reply;
use crate::{
    consensus::NodeId,
    group::GroupId,
    metadata::{Admission, NewMember},
    util::codec,
};

/// A request to a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A request to a group, which may be the main group. A server without a replica forwards commands and reads.
    Group { group: GroupId, request: GroupRequest },
    /// Looks up the group with this name. Answered by [`Response::Group`].
    ///
    /// If there is none, the response is [`Response::NoGroup`], and the caller asks another server or waits until the group
    /// is created. With `must_exist`, only a server with a leader responds, and the request fails in that case.
    FindGroup { name: String, must_exist: bool },
    /// Looks up the server with this address or this id, such as `n3`. Answered by [`Response::Server`].
    FindServer(String),
    /// Returns a [`ServerReport`]. Answered by [`Response::Report`].
    Report,
    /// Returns the groups with greater ids than `after`, at most a thousand. Answered by [`Response::Report`] with a
    /// list of [`GroupOverview`]s.
    ListGroups { after: GroupId },
    /// Returns the named groups that the server leads. Answered by [`Response::LedGroups`].
    LedGroups,
    /// Begins an operation, or asks for its progress. Answered by [`Response::Done`] or [`Response::InProgress`]. The
    /// caller chooses a random `id` for each operation, so that the server can distinguish it from an earlier one of the
    /// same kind.
    Admin { id: u64, request: AdminRequest },
    /// Begins a backup of the whole cluster. Answered by [`Response::Chunk`]s.
    Backup,
    /// Exchanges the states in the bootstrap of a cluster, and the times of the clocks. `from` is the address of the
    /// server that sends this. Answered by [`Response::Bootstrap`].
    Bootstrap { from: String, state: BootstrapState, clock_ms: u64 },
    /// Registers the sender in the table of members. Answered by [`Response::Admitted`].
    Join { new_member: NewMember, clock_ms: u64 },
    /// Asks which versions of these groups' states the server supports and needs. Answered by [`Response::Versions`].
    Versions(Vec<GroupId>),
    /// Asks whether the server has certainly not applied the command at `index`. With a `round`, it then durably promises not to apply
    /// it before that has ended. Answered by [`Response::Promised`], by [`Response::Failed`] if the command cannot be skipped, or else
    /// by [`Response::InProgress`].
    PromiseSkip { group: GroupId, index: u64, round: Option<u64> },
    /// Like [`Group`](Self::Group), from a server that has no replica of the group. It is not forwarded again.
    Forwarded { group: GroupId, request: GroupRequest },
    /// Asks which of these groups the server could [export](Self::Export). Answered by [`Response::Obstacles`].
    CanExport(Vec<GroupId>),
    /// Has all replicas of the server hold new commands back for this time, or ends that with a time of zero. Answered by
    /// [`Response::Committed`] when the earlier commands are decided.
    Pause { millis: u32 },
    /// Copies the current states of these groups, which must have replicas on the server. Answered by
    /// [`Response::Chunk`]s with the last index in each state (8 bytes, little-endian), and then the states.
    Export(Vec<GroupId>),
    /// A step of the comparison `id` of a group's replicas, for the server with the node id `server`. Answered by
    /// [`Response::Digest`].
    Digest { group: GroupId, server: u64, id: u64, request: DigestRequest },
    /// Tells the address of `server`, the sender, and asks which server has received it. Answered by [`Response::Located`],
    /// or by [`Response::Removed`].
    Locate { server: u64, address: String },
    /// Asks for a part of the server's log, for a server whose own copy is damaged.
    Repair(RepairRequest),
}

/// The response of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The responses to a batch of commands, after those in [`Partial`](Self::Partial) responses.
    Applied(Replies),
    /// The results of the first reads of a batch, at least one. The client sends the others again. The state contained no
    /// command after `index`.
    Read {
        results: Vec<ReadResult>,
        index: u64,
    },
    Routing(Routing),
    /// The request was certainly not executed. `redirect` is the address of a server that may be able to.
    Refused {
        reason: Reason,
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
    /// The result is not ready yet. The caller must repeat the request. The text says what the server waits for, or is empty.
    InProgress(String),
    Group(GroupId),
    /// The node id of a server.
    Server(u64),
    /// A report as JSON.
    Report(Bytes),
    /// The groups, each with the number of entries that the leader has applied since its start.
    LedGroups(Vec<(GroupId, u64)>),
    /// The next part of a download. More responses follow with the same id, up to [`Done`](Self::Done) or [`Failed`](Self::Failed).
    Chunk(Bytes),
    Bootstrap {
        state: BootstrapState,
        clock_ms: u64,
    },
    Admitted(Admission),
    /// The server that has sent the request was removed from the cluster.
    Removed,
    /// The versions of each group in the request.
    Versions(Vec<VersionSupport>),
    /// The addresses of the servers have changed to these. A server sends this by itself, with the id [`NOTICE_ID`], on each
    /// connection on which it has received a [request to a group](Request::Group).
    Members(Vec<String>),
    /// For each group in the request, why the server cannot export it, or `None` if it can.
    Obstacles(Vec<Option<Reason>>),
    /// The commit index of each replica of the server.
    Committed(Vec<(GroupId, u64)>),
    Digest(DigestResponse),
    /// The node id of the responder, and the addresses that it knows of all servers, including its own.
    Located {
        server: u64,
        addresses: BTreeMap<u64, String>,
    },
    /// The node id of the responder, and what it has of each group in the request. `None` if its replica was removed.
    Summaries {
        server: u64,
        replicas: Vec<Option<ReplicaSummary>>,
        /// The servers whose data are lost, and whose places new ones have taken.
        lost: Vec<u64>,
    },
    /// Consecutive entries, each encoded by [`wire::encode_entry`](crate::wire::encode_entry).
    Entries(Vec<Bytes>),
    /// The next responses to a batch of commands, if all of them are too large for one message. More follow with the same id.
    Partial(Replies),
    /// The server has not applied the command. If it has failed there, these are the members of the group.
    Promised(Vec<NodeId>),
}

/// The id of a response that belongs to no request.
pub(crate) const NOTICE_ID: u64 = u64::MAX;

/// The number of bytes of the id with which each request and its response begin. The client chooses the ids, and the
/// server may respond in any order.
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
        if let Self::Group { request, .. } | Self::Forwarded { request, .. } = self {
            Some(request)
        } else {
            None
        }
    }
}

impl Response {
    /// Returns a refusal that does not name another server.
    pub(crate) const fn refused(reason: Reason) -> Self {
        Self::Refused { reason, redirect: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{runtime::Consistency, sessions::SessionResponse};

    #[test]
    fn the_messages_of_clients_have_the_bytes_that_are_documented() {
        let read = |read| GroupRequest::Read {
            reads: Batch(vec![read]),
            consistency: Consistency::Linearizable,
            in_background: false,
        };
        let watch = Read::Watch { command: "do".into(), seen: "ok".into() };
        let requests: [(Request, &[u8]); 7] = [
            (
                GroupRequest::Propose(Batch(vec!["do".into()])).to(GroupId::MAIN),
                &[1, 0, 1, 0, 1, 2, b'd', b'o'],
            ),
            (read(Read::Query("do".into())).to(GroupId(3)), &[1, 0, 3, 1, 1, 0, 2, b'd', b'o', 0, 0]),
            (read(watch).to(GroupId(3)), &[1, 0, 3, 1, 1, 1, 2, b'd', b'o', 2, b'o', b'k', 0, 0]),
            (read(Read::State).to(GroupId::MAIN), &[1, 0, 1, 1, 1, 2, 0, 0]),
            (GroupRequest::Routing.to(GroupId::MAIN), &[1, 0, 1, 2]),
            (Request::Report, &[1, 3]),
            (Request::ListGroups { after: GroupId(5) }, &[1, 4, 5]),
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
            (Response::refused(Reason::NotLeader), &[1, 3, 1, 0]),
            (Response::Unknown, &[1, 4]),
            (Response::NotUnderstood, &[1, 6]),
            (Response::Report("{}".into()), &[1, 13, 2, b'{', b'}']),
        ];
        for (response, bytes) in responses {
            assert_eq!(codec::encode(&response), bytes, "{response:?}");
        }
    }
}
