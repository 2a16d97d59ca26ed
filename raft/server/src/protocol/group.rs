//! The requests that every group serves, and the parts of their responses.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Batch, Request};
use crate::{group::GroupId, node::Consistency, sessions::SessionResponse};

/// A request to a group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    /// Proposes [`SessionCommand`](crate::sessions::SessionCommand)s, each as its own entry of the log.
    /// Answered by [`Applied`](super::Response::Applied).
    Propose(Batch<Bytes>),
    /// Reads the state. Answered by [`Read`](super::Response::Read). See
    /// [`Group::with_background_reads`](crate::Group::with_background_reads) for `in_background`.
    Read { reads: Batch<Read>, consistency: Consistency, in_background: bool },
    /// Asks where the group runs. Every member of the cluster responds at once, with a [`Topology`].
    Topology,
    /// Like `Topology`, but a replica responds only when a quorum has confirmed or elected a leader, or after
    /// two seconds. So during an election, the client learns the result as soon as there is one.
    AwaitLeader,
}

/// The kinds of reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Read {
    /// Returns the answer to a query.
    Query(Bytes),
    /// Like `Query`, but waits until the reply differs from `seen`, at most for [`Read::WATCH_TIMEOUT`]. In a
    /// batch with other reads, it does not wait.
    Watch { query: Bytes, seen: Bytes },
    /// Returns the whole state.
    State,
}

/// The result of a [`Read`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ReadResult {
    /// The encoded reply or state.
    Value(Bytes),
    /// The reply is still the one that the client has seen.
    Unchanged,
    /// The server's application does not know the query.
    UnknownQuery,
    /// Repeating the read does not help. The text says what to do.
    Failed(String),
}

/// The responses to the commands of a batch, in their order. The outcome of a command is unknown if it has
/// `None`, or if the list ends before it.
pub(crate) type Replies = Vec<Option<SessionResponse>>;

/// Returns the bytes of the user's data in a response.
pub(crate) fn reply_size(response: Option<&SessionResponse>) -> usize {
    if let Some(SessionResponse::Applied(reply)) = response { reply.size() } else { 0 }
}

/// What a server knows about where a group runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Topology {
    /// The addresses of all servers of the cluster.
    pub(crate) members: Vec<String>,
    /// Whether `members` is at least as new as the start of the responding server. Otherwise it is what that
    /// server knew when it was stopped.
    pub(crate) has_synced: bool,
    /// The addresses of the servers with a replica of the group.
    pub(crate) replicas: Vec<String>,
    /// The address of the server that leads the group.
    pub(crate) leader: Option<String>,
    /// Whether the responding server runs a replica.
    pub(crate) has_replica: bool,
    /// Whether that replica leads. A client that uses a proxy cannot tell this from the addresses.
    pub(crate) leads: bool,
}

impl GroupRequest {
    /// Returns whether the server may hold the response back until the state changes.
    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::Read { reads, .. } if matches!(reads.0[..], [Read::Watch { .. }]))
    }

    /// Returns the request to a server that passes this one to `group`.
    pub(crate) fn to(self, group: GroupId) -> Request {
        Request::Group { group, request: self }
    }
}

impl Read {
    /// How long a watch waits for a change. After that the client asks again, so that a leader confirms that
    /// the server is not cut off from the others.
    pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(2);

    /// Returns the bytes of the user's data.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Query(query) => query.len(),
            Self::Watch { query, seen } => query.len() + seen.len(),
            Self::State => 0,
        }
    }
}

impl ReadResult {
    /// Returns the bytes of the user's data, or of the text.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Failed(reason) => reason.len(),
            Self::Unchanged | Self::UnknownQuery => 0,
        }
    }
}
