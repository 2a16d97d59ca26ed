//! Trace records.

use std::{fmt, time::Duration};

use quorate::{
    GroupId, NodeId,
    consensus::{LogIndex, StateRole, Term},
};

/// One event in a trace.
#[derive(Clone, Debug)]
pub struct Record {
    /// The time since the start of the simulation.
    pub at: Duration,
    /// The ID of the node's group. Use [`Trace::place`](super::Trace::place) for a display name.
    pub group: GroupId,
    /// The node, or `None` for a cluster-wide event.
    pub node: Option<NodeId>,
    /// The event.
    pub kind: RecordKind,
}

/// A trace event.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum RecordKind {
    /// The node sent a message.
    Sent {
        /// The message ID. The matching `Ended` record has the same number.
        number: u64,
        /// The receiver.
        to: NodeId,
        /// The message as text.
        text: String,
    },
    /// A message arrived or was lost.
    Ended {
        /// The message ID, from the matching `Sent` record.
        number: u64,
        /// Whether the message arrived.
        delivery: Delivery,
    },
    /// The node's role, term or leader changed.
    Role {
        /// The term.
        term: Term,
        /// The role.
        role: StateRole,
        /// The leader known to the node, if any.
        leader: Option<NodeId>,
    },
    /// The node's commit index advanced.
    Committed(LogIndex),
    /// The node's state machine applied entries up to this index.
    Applied(LogIndex),
    /// Entries up to this index became durable.
    Durable(LogIndex),
    /// The node received a snapshot from its leader.
    Snapshot(LogIndex),
    /// The node's process started.
    Started,
    /// The node's process exited for the given reason.
    Stopped(String),
    /// The node was paused (`true`) or resumed (`false`).
    Paused(bool),
    /// A client sent a request or learned its outcome.
    Client {
        /// The client.
        client: usize,
        /// The request or outcome as text, or an empty string if records are not kept.
        text: String,
    },
    /// A fault or operation started or ended.
    Action(String),
    /// A guarantee was violated.
    Violation(String),
}

/// A message's delivery outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Delivery {
    /// The message was delivered.
    Arrived,
    /// The message will never be delivered, because the receiving Raft node has stopped or has already
    /// received a later message.
    Lost,
}

impl RecordKind {
    /// Returns a hash of the event.
    pub(super) fn fingerprint(&self) -> u64 {
        let text = |text: &str| u64::from(crc32fast::hash(text.as_bytes()));
        let (kind, value) = match self {
            Self::Sent { number, .. } => (1, *number),
            Self::Ended { number, delivery } => (2, number.rotate_left(8) ^ *delivery as u64),
            Self::Role { term, role, leader } => {
                (3, term.0.rotate_left(24) ^ leader.map_or(0, |leader| leader.0 << 8) ^ *role as u64)
            }
            Self::Committed(index) => (4, index.0),
            Self::Applied(index) => (5, index.0),
            Self::Durable(index) => (6, index.0),
            Self::Snapshot(index) => (7, index.0),
            Self::Started => (8, 0),
            Self::Stopped(why) => (9, text(why)),
            Self::Paused(is_paused) => (10, u64::from(*is_paused)),
            // The text is only available if records are kept, so it must not be part of the hash.
            Self::Client { client, .. } => (11, *client as u64),
            Self::Action(words) => (12, text(words)),
            Self::Violation(words) => (13, text(words)),
        };
        value.rotate_left(4) ^ kind
    }
}

impl fmt::Display for RecordKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sent { number, text, .. } => write!(f, "send #{number} {text}"),
            Self::Ended { number, delivery: Delivery::Arrived } => write!(f, "receive #{number}"),
            Self::Ended { number, delivery: Delivery::Lost } => write!(f, "lose #{number}"),
            Self::Role { term, role, leader: Some(leader) } => write!(f, "{role} in {term}, {leader} leads"),
            Self::Role { term, role, leader: None } => write!(f, "{role} in {term}, no leader"),
            Self::Committed(index) => write!(f, "committed {index}"),
            Self::Applied(index) => write!(f, "applied {index}"),
            Self::Durable(index) => write!(f, "durable {index}"),
            Self::Snapshot(index) => write!(f, "snapshot {index}"),
            Self::Started => f.write_str("started"),
            Self::Stopped(why) => write!(f, "stopped: {why}"),
            Self::Paused(true) => f.write_str("paused"),
            Self::Paused(false) => f.write_str("resumed"),
            Self::Client { client, text } => write!(f, "client {client}: {text}"),
            Self::Action(words) => f.write_str(words),
            Self::Violation(words) => write!(f, "VIOLATION: {words}"),
        }
    }
}

impl Delivery {
    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::Arrived => "arrived",
            Self::Lost => "lost",
        }
    }
}
