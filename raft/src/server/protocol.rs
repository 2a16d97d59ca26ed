//! The requests that clients and other servers send to a server, and its answers: see `docs/wire-format.md`.
//!
//! They are [encoded](super::codec) with postcard. Add new variants at the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    directory::Newcomer,
    founding::{Founders, Position},
    instructions::Instruction,
    rejoining::Spared,
    versions::Knowledge,
};
use crate::{
    consensus::{LogIndex, NodeId},
    group::GroupId,
    runtime::{Refusal, RefusalReason},
    sessions::{SessionId, SessionRefusal, SessionResponse, StoredResponse},
    state_machine::RestoreError,
};

/// A request to a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Exchanges the positions in the founding of a cluster, and the times of the clocks. `from` is the address of the
    /// server that sends this. Answered by [`Answer::Position`].
    Position { from: String, position: Position, clock_ms: u64 },
    /// Adds this server to the directory, because it wants to join the cluster or has moved. Answered by
    /// [`Answer::Admitted`].
    Join { newcomer: Newcomer, clock_ms: u64 },
    /// Tells the server that this cluster has added it to its directory. Answered by [`Answer::Done`].
    Invite(Admission),
    /// Transfers leadership to this node. Only the leader can do this. Answered by [`Answer::Done`].
    Transfer { to: u64 },
    /// Returns the addresses of the servers, and the leader. Answered by [`Answer::Servers`].
    Servers,
    /// Proposes a [`SessionCommand`](crate::sessions::SessionCommand). Answered by [`Answer::Applied`].
    Command(Bytes),
    /// Returns the reply to a read-only command. Answered by [`Answer::Seen`].
    Look(Bytes),
    /// Returns the whole state. Answered by [`Answer::State`].
    State,
    /// Asks whether the server skips the command at this index of the log. Answered by [`Answer::Skip`].
    Skip(u64),
    /// Looks up the group with this name. Answered by [`Answer::Group`].
    FindGroup(String),
    /// Sends a request to another group than the main one. The answers are the same as for the main group.
    OfGroup { group: GroupId, request: GroupRequest },
    /// Returns the groups that the server leads, without the main group. Answered by [`Answer::Led`].
    Led,
    /// Returns a report on the server. Answered by [`Answer::Report`].
    Report,
    /// Begins an operation, or asks for its progress. Answered by [`Answer::Done`] or [`Answer::UnderWay`]. The caller
    /// chooses a random `number` for each operation, so that the server can distinguish it from an earlier one of the
    /// same kind.
    Operate { number: u64, instruction: Instruction },
    /// Returns the groups with greater ids than `after`, at most a thousand, without the main group. Answered by
    /// [`Answer::Report`] with a list of [`GroupOverview`](super::GroupOverview)s.
    Groups { after: GroupId },
    /// Like [`Join`](Self::Join), from a server that is already a member of this cluster. It has moved, or hears no
    /// leader and may have been removed. A server of another cluster must refuse it, because its data belong to the
    /// cluster that it names.
    Return { cluster: u64, newcomer: Newcomer, clock_ms: u64 },
    /// Asks which versions of these groups' states the server supports and needs. Answered by [`Answer::Versions`].
    Versions(Vec<GroupId>),
    /// Asks the server to promise that it will never again run a program that does not support these versions of the
    /// groups' states. Answered by [`Answer::Done`] when the promise is durable.
    PromiseVersions(Vec<(GroupId, u32)>),
    /// Begins a backup of this group, or of the whole cluster. Answered by [`Answer::Download`].
    Backup { group: Option<GroupId> },
    /// Fetches the next piece of a download, or the same one again. The first piece has the number 1. Answered by
    /// [`Answer::Piece`].
    Fetch { download: u64, piece: u64 },
    /// Asks whether the groups that the server leads can continue without the server at this address, whose data are
    /// damaged. Answered by [`Answer::Spared`].
    Spare(String),
    /// Like [`Look`](Self::Look), but the server answers only when the reply differs from `seen`. If nothing has
    /// changed after `patience_ms`, or after two seconds at the latest, it answers [`Answer::UnderWay`], and the
    /// visitor repeats the request.
    LookWhenChanged { command: Bytes, seen: Bytes, patience_ms: u64 },
    /// Like [`Look`](Self::Look), but the state must only contain the log up to the index `at_least`. If that is
    /// `None`, the read is linearizable. Answered by [`Answer::SeenAt`].
    LookAt { command: Bytes, at_least: Option<u64> },
}

/// The requests that every group answers. For the main group, there is a [`Request`] with the same name for each of
/// them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum GroupRequest {
    Command(Bytes),
    Look(Bytes),
    State,
    /// Returns the servers that have the group's replicas, and its leader. Answered by [`Answer::Servers`].
    Servers,
    /// Transfers the group's leadership to this node.
    Transfer {
        to: u64,
    },
    /// Returns a report on the replica. Answered by [`Answer::Report`].
    Report,
    LookWhenChanged {
        command: Bytes,
        seen: Bytes,
        patience_ms: u64,
    },
    LookAt {
        command: Bytes,
        at_least: Option<u64>,
    },
}

/// The answer of a server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Position {
        position: Position,
        clock_ms: u64,
    },
    Admitted(Admission),
    Done,
    Servers(Servers),
    /// The response to a command that was applied.
    Applied(Response),
    /// The reply to a read-only command. `None` if the command would change the state.
    Seen(Option<Bytes>),
    /// The whole encoded state.
    State(Bytes),
    /// The request was certainly not carried out.
    Refused {
        reason: Reason,
        leader: Option<String>,
    },
    /// It is unknown whether the request was carried out, or will still be.
    Unknown,
    /// The request was certainly not carried out, and repeating it does not help. The text says what to do.
    Impossible(String),
    /// The server that has sent the request was removed from the cluster.
    Removed,
    /// The server does not belong to a cluster yet.
    NoMember,
    /// This version of the server does not know the request.
    NotUnderstood,
    Skip(SkipVote),
    Group(GroupId),
    /// The groups, each with the number of entries that the leader has applied since its start.
    Led(Vec<(GroupId, u64)>),
    /// No group with this name exists, as far as the server knows.
    NoGroup,
    /// The group was removed. Its id is never used again.
    GroupRemoved,
    /// The report as JSON: a [`ServerReport`](super::ServerReport) or a [`ReplicaReport`](super::ReplicaReport).
    Report(Bytes),
    /// The operation is still in progress, or the expected change has not happened yet. The visitor must repeat the
    /// request.
    UnderWay,
    /// The versions of each group in the request.
    Versions(Vec<Knowledge>),
    /// The data are too large for one answer. The visitor must fetch them in pieces, with this number.
    Download(u64),
    /// A piece of a download.
    Piece {
        bytes: Bytes,
        is_last: bool,
    },
    Spared(Spared),
    /// Like [`Seen`](Self::Seen), with an index of the log. The state contains no command after this index.
    SeenAt {
        reply: Option<Bytes>,
        index: u64,
    },
}

/// The position of a server on a command that another one wants to [skip](super::skipping).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SkipVote {
    /// It was configured to skip the command too.
    Skips,
    /// It was not configured to skip the command, and has not applied it.
    WasNotTold,
    /// It has applied the command, so no server may skip it.
    HasApplied,
}

/// The information with which a new server starts as a member of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Admission {
    pub(crate) node: u64,
    pub(crate) founders: Founders,
    /// The current addresses of the servers, by their node ids.
    pub(crate) addresses: BTreeMap<u64, String>,
}

impl Request {
    /// Returns whether the request contains an index of the log, which means nothing in another cluster.
    pub(crate) fn has_log_index(&self) -> bool {
        matches!(
            self,
            Self::LookAt { at_least: Some(1..), .. }
                | Self::OfGroup { request: GroupRequest::LookAt { at_least: Some(1..), .. }, .. }
        )
    }
}

impl GroupRequest {
    /// Converts this into a request to this group.
    pub(crate) fn to(self, group: GroupId) -> Request {
        match self {
            request if group != GroupId::MAIN => Request::OfGroup { group, request },
            Self::Command(command) => Request::Command(command),
            Self::Look(command) => Request::Look(command),
            Self::State => Request::State,
            Self::Servers => Request::Servers,
            Self::Transfer { to } => Request::Transfer { to },
            Self::Report => Request::Report,
            Self::LookWhenChanged { command, seen, patience_ms } => {
                Request::LookWhenChanged { command, seen, patience_ms }
            }
            Self::LookAt { command, at_least } => Request::LookAt { command, at_least },
        }
    }
}

/// The servers of a cluster or a group, as far as one of them knows them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Servers {
    /// The addresses of all servers.
    pub(crate) addresses: Vec<String>,
    pub(crate) leader: Option<String>,
}

/// The encoded form of a [`SessionResponse`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The response of the state machine, encoded as a [`StoredResponse`].
    Applied(Bytes),
    Opened {
        index: u64,
        nonce: u64,
    },
    KeptAlive,
    Closed,
    Expired,
    Acknowledged,
    WindowFull,
    NotUnderstood,
    TooManyKeys,
    KeyTooLong,
    Done,
}

/// The encoded form of the [`RefusalReason`]s of commands and queries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Reason {
    NoLeader,
    NotLeader,
    TooLarge { size: u64, max: u64 },
    UnknownCommand,
    Busy,
    StorageFull,
    TransferringLeadership,
    Overwritten,
    RefusedByLeader,
    ReadTimeout,
    Stopped,
    VersionPending,
}

impl Reason {
    /// Converts the refusal of one server into one of the cluster. If this server cannot answer, another one may.
    pub(crate) fn of_cluster(self) -> Self {
        match self {
            Self::NotLeader | Self::Stopped | Self::ReadTimeout => Self::NoLeader,
            other => other,
        }
    }
}

impl Admission {
    /// Returns the information for the founder with this store.
    pub(crate) fn of_founder(founders: Founders, store: u64) -> Self {
        let addresses = founders.nodes().map(|(node, founder)| (node.0, founder.address.clone())).collect();
        let node = founders.node_of(store).map_or(0, |node| node.0);
        Self { node, founders, addresses }
    }

    pub(crate) fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

impl Response {
    pub(crate) fn of<R: StoredResponse>(response: &SessionResponse<R>) -> Self {
        match response {
            SessionResponse::Applied(response) => {
                let mut bytes = Vec::new();
                response.encode(&mut bytes);
                Self::Applied(bytes.into())
            }
            SessionResponse::Opened(id) => Self::Opened { index: id.index.0, nonce: id.nonce },
            SessionResponse::KeptAlive => Self::KeptAlive,
            SessionResponse::Closed => Self::Closed,
            SessionResponse::Refused(SessionRefusal::Expired) => Self::Expired,
            SessionResponse::Refused(SessionRefusal::Acknowledged) => Self::Acknowledged,
            SessionResponse::Refused(SessionRefusal::WindowFull) => Self::WindowFull,
            SessionResponse::Refused(SessionRefusal::NotUnderstood) => Self::NotUnderstood,
            SessionResponse::Refused(SessionRefusal::TooManyKeys) => Self::TooManyKeys,
            SessionResponse::Refused(SessionRefusal::KeyTooLong) => Self::KeyTooLong,
            SessionResponse::Done => Self::Done,
        }
    }

    pub(crate) fn into_session<R: StoredResponse>(self) -> Result<SessionResponse<R>, RestoreError> {
        Ok(match self {
            Self::Applied(bytes) => SessionResponse::Applied(R::decode(bytes)?),
            Self::Opened { index, nonce } => {
                SessionResponse::Opened(SessionId { index: LogIndex(index), nonce })
            }
            Self::KeptAlive => SessionResponse::KeptAlive,
            Self::Closed => SessionResponse::Closed,
            Self::Expired => SessionResponse::Refused(SessionRefusal::Expired),
            Self::Acknowledged => SessionResponse::Refused(SessionRefusal::Acknowledged),
            Self::WindowFull => SessionResponse::Refused(SessionRefusal::WindowFull),
            Self::NotUnderstood => SessionResponse::Refused(SessionRefusal::NotUnderstood),
            Self::TooManyKeys => SessionResponse::Refused(SessionRefusal::TooManyKeys),
            Self::KeyTooLong => SessionResponse::Refused(SessionRefusal::KeyTooLong),
            Self::Done => SessionResponse::Done,
        })
    }
}

impl From<RefusalReason> for Reason {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other reasons do not occur for commands and queries"
    )]
    fn from(reason: RefusalReason) -> Self {
        match reason {
            RefusalReason::NoLeader => Self::NoLeader,
            RefusalReason::NotLeader => Self::NotLeader,
            RefusalReason::TooLarge { size, max } => Self::TooLarge { size: size as u64, max: max as u64 },
            RefusalReason::UnknownCommand => Self::UnknownCommand,
            RefusalReason::Busy => Self::Busy,
            RefusalReason::StorageFull => Self::StorageFull,
            RefusalReason::TransferringLeadership => Self::TransferringLeadership,
            RefusalReason::Overwritten => Self::Overwritten,
            RefusalReason::ReadTimeout => Self::ReadTimeout,
            RefusalReason::Stopped => Self::Stopped,
            RefusalReason::VersionPending => Self::VersionPending,
            _ => Self::RefusedByLeader,
        }
    }
}

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        let number = |number| usize::try_from(number).unwrap_or(usize::MAX);
        let reason = match reason {
            Reason::NoLeader => RefusalReason::NoLeader,
            Reason::NotLeader => RefusalReason::NotLeader,
            Reason::TooLarge { size, max } => {
                RefusalReason::TooLarge { size: number(size), max: number(max) }
            }
            Reason::UnknownCommand => RefusalReason::UnknownCommand,
            Reason::Busy => RefusalReason::Busy,
            Reason::StorageFull => RefusalReason::StorageFull,
            Reason::TransferringLeadership => RefusalReason::TransferringLeadership,
            Reason::Overwritten => RefusalReason::Overwritten,
            Reason::RefusedByLeader => RefusalReason::RefusedByLeader,
            Reason::ReadTimeout => RefusalReason::ReadTimeout,
            Reason::Stopped => RefusalReason::Stopped,
            Reason::VersionPending => RefusalReason::VersionPending,
        };
        Self { reason, leader: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::codec;

    #[test]
    fn what_clients_say_has_the_bytes_that_are_documented() {
        let changed =
            GroupRequest::LookWhenChanged { command: "do".into(), seen: "ok".into(), patience_ms: 5 };
        let requests: [(Request, &[u8]); 8] = [
            (changed.clone().to(GroupId::MAIN), &[1, 21, 2, b'd', b'o', 2, b'o', b'k', 5]),
            (changed.to(GroupId(3)), &[1, 10, 3, 6, 2, b'd', b'o', 2, b'o', b'k', 5]),
            (Request::Servers, &[1, 4]),
            (Request::Command("do".into()), &[1, 5, 2, b'd', b'o']),
            (Request::Look("do".into()), &[1, 6, 2, b'd', b'o']),
            (Request::State, &[1, 7]),
            (Request::Report, &[1, 12]),
            (Request::Groups { after: GroupId(5) }, &[1, 14, 5]),
        ];
        for (request, bytes) in requests {
            assert_eq!(codec::encode(&request).unwrap(), bytes, "{request:?}");
        }
        let servers = Servers { addresses: vec!["a:1".to_owned()], leader: Some("a:1".to_owned()) };
        let answers: [(Answer, &[u8]); 8] = [
            (Answer::Servers(servers), &[1, 3, 1, 3, b'a', b':', b'1', 1, 3, b'a', b':', b'1']),
            (Answer::Applied(Response::Applied("ok".into())), &[1, 4, 0, 2, b'o', b'k']),
            (Answer::Seen(None), &[1, 5, 0]),
            (Answer::State("ok".into()), &[1, 6, 2, b'o', b'k']),
            (Answer::Refused { reason: Reason::NotLeader, leader: None }, &[1, 7, 1, 0]),
            (Answer::Unknown, &[1, 8]),
            (Answer::NotUnderstood, &[1, 12]),
            (Answer::Report("{}".into()), &[1, 18, 2, b'{', b'}']),
        ];
        for (answer, bytes) in answers {
            assert_eq!(codec::encode(&answer).unwrap(), bytes, "{answer:?}");
        }
    }
}
