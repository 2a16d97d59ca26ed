//! The requests that every group serves, and the types used in their responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Batch, Request};
use crate::{group::GroupId, node::Consistency, sessions::SessionResponse};

/// A request to a group. The reply types are in [`rpc`](super::rpc).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    /// Proposes [`SessionCommand`](crate::sessions::SessionCommand)s, each as a separate log entry.
    Propose(Batch<Bytes>),
    /// Reads the state. See [`Group::with_background_reads`](crate::Group::with_background_reads) for
    /// `in_background`.
    Read { reads: Batch<Read>, consistency: Consistency, in_background: bool },
    /// Asks where the group runs. Any cluster member responds immediately with a [`Topology`].
    Topology,
    /// Like `Topology`, but a replica waits up to two seconds for a quorum to confirm or elect a leader
    /// before responding. This lets a client learn an election's result as soon as it is decided.
    AwaitLeader,
}

/// The kinds of reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Read {
    /// Returns the answer to a query.
    Query(Bytes),
    /// Like `Query`, but waits up to [`WATCH_TIMEOUT`](super::WATCH_TIMEOUT) for the reply to differ
    /// from `seen`. Does not wait if batched with other reads.
    Watch { query: Bytes, seen: Bytes },
    /// Returns the whole state.
    State,
}

/// The result of a [`Read`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ReadResult {
    /// The encoded reply or state.
    Value(Bytes),
    /// The reply has not changed since the client last saw it.
    Unchanged,
    /// The application on the server does not recognize the query.
    UnknownQuery,
    /// The read failed and is not retryable. The message says what to do.
    Failed(String),
}

/// The results for a non-empty prefix of a batch of reads. The client retries the rest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ReadReply {
    pub(crate) results: Vec<ReadResult>,
    /// The results reflect no command after this log index.
    pub(crate) index: u64,
}

/// The responses to a batch of commands, in order. A command's outcome is unknown if its item is `None` or
/// missing from the end of the list.
pub(crate) type Replies = Vec<Option<SessionResponse>>;

/// Returns the size of the application data in a response, in bytes.
pub(crate) fn reply_size(response: Option<&SessionResponse>) -> usize {
    if let Some(SessionResponse::Applied(reply)) = response { reply.size() } else { 0 }
}

/// A server's view of where a group runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Topology {
    /// The addresses of all servers in the cluster.
    pub(crate) members: Vec<String>,
    /// Whether the responding server has brought `members` up to date since it started. If not, the list
    /// dates from its last shutdown.
    pub(crate) has_synced: bool,
    /// The addresses of the servers with a replica of the group.
    pub(crate) replicas: Vec<String>,
    /// The address of the server that leads the group.
    pub(crate) leader: Option<String>,
    /// Whether the responding server runs a replica.
    pub(crate) has_replica: bool,
    /// Whether the responding server's replica is the leader. A client behind a proxy cannot tell this from
    /// the addresses.
    pub(crate) leads: bool,
}

impl GroupRequest {
    /// Returns whether the server may delay the response until the state changes.
    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::Read { reads, .. } if matches!(reads.0[..], [Read::Watch { .. }]))
    }

    /// Wraps this request in a server request addressed to `group`.
    pub(crate) fn to(self, group: GroupId) -> Request {
        Request::Group { group, request: self }
    }
}

impl Read {
    /// Returns whether this is a watch whose caller already has this encoded `answer`.
    pub(crate) fn has_seen(&self, answer: &Bytes) -> bool {
        matches!(self, Self::Watch { seen, .. } if seen == answer)
    }

    /// Returns the size of the application data, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Query(query) => query.len(),
            Self::Watch { query, seen } => query.len() + seen.len(),
            Self::State => 0,
        }
    }
}

impl ReadResult {
    /// Returns the size of the application data or error message, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Failed(reason) => reason.len(),
            Self::Unchanged | Self::UnknownQuery => 0,
        }
    }
}
