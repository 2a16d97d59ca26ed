//! What a server asks the others for, to [repair](crate::repair) its log.

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, storage::LogSummary};

/// A server answers these from its log, whether its replicas are running or not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RepairRequest {
    /// Asks what the server has of these groups. Answered by [`Response::Summaries`](super::Response::Summaries).
    Summaries(Vec<GroupId>),
    /// Asks for the entries from `first` to `last`. Answered by [`Response::Entries`](super::Response::Entries), which may
    /// end earlier.
    Entries { group: GroupId, first: u64, last: u64 },
    /// Begins a copy of a state that contains the entries up to `at_least`. Answered by
    /// [`Response::Chunk`](super::Response::Chunk)s. If an operator has chosen this state as the right one, the server first makes it
    /// its own snapshot.
    State { group: GroupId, at_least: u64, is_chosen: bool },
}

/// What a server has of one group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaSummary {
    pub(crate) log: LogSummary,
    /// The last entry in the newest state that the server can send, or 0.
    pub(crate) state: u64,
    /// The term in which the replica leads, if it does.
    pub(crate) leads_in: Option<u64>,
}
