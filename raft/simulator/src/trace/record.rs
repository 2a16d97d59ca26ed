//! One record of a trace.

use std::{fmt, time::Duration};

use quorate::{
    GroupId, NodeId,
    consensus::{LogIndex, StateRole, Term},
};

/// One thing that has happened.
#[derive(Clone, Debug)]
pub struct Record {
    /// The time since the beginning.
    pub at: Duration,
    /// The id of the node's group. [`Trace::place`](super::Trace::place) has its name.
    pub group: GroupId,
    /// The node, or `None` if this concerns the whole cluster.
    pub node: Option<NodeId>,
    /// What has happened.
    pub what: What,
}

/// What can happen.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum What {
    /// The node has sent a message.
    Sent {
        /// The number of the message. Its arrival or loss is recorded with the same number.
        number: u64,
        /// The receiver.
        to: NodeId,
        /// The message as text.
        text: String,
    },
    /// A message has arrived, or was lost.
    Ended {
        /// The number of the message.
        number: u64,
        /// What has happened to it.
        fate: Fate,
    },
    /// The node's role, term or leader has changed.
    Role {
        /// The term.
        term: Term,
        /// The role.
        role: StateRole,
        /// The node that it considers the leader.
        leader: Option<NodeId>,
    },
    /// The node's commit index has increased.
    Committed(LogIndex),
    /// The node's state machine has applied entries.
    Applied(LogIndex),
    /// Entries have become durable.
    Durable(LogIndex),
    /// It has received a snapshot from its leader.
    Snapshot(LogIndex),
    /// Its process was started.
    Started,
    /// Its process has ended, for this reason.
    Stopped(String),
    /// It was paused, or continues.
    Paused(bool),
    /// A client has sent a request, or has learned its outcome.
    Client {
        /// The client.
        client: usize,
        /// The request or outcome as text, or an empty string if records are not kept.
        text: String,
    },
    /// A fault or an operation has begun, or ended.
    Action(String),
    /// A guarantee was violated.
    Violation(String),
}

/// What has happened to a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Fate {
    /// It has arrived.
    Arrived,
    /// The receiver's core has not got it, and will not: it has got a later one, or has stopped.
    Lost,
}

impl What {
    /// Returns a hash that differs if something else has happened.
    pub(super) fn fingerprint(&self) -> u64 {
        let text = |text: &str| u64::from(crc32fast::hash(text.as_bytes()));
        let (kind, value) = match self {
            Self::Sent { number, .. } => (1, *number),
            Self::Ended { number, fate } => (2, number.rotate_left(8) ^ *fate as u64),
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

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sent { number, text, .. } => write!(f, "send #{number} {text}"),
            Self::Ended { number, fate: Fate::Arrived } => write!(f, "receive #{number}"),
            Self::Ended { number, fate: Fate::Lost } => write!(f, "lose #{number}"),
            Self::Role { term, role, leader: Some(leader) } => write!(f, "{role} in {term}, {leader} leads"),
            Self::Role { term, role, leader: None } => write!(f, "{role} in {term}, no leader"),
            Self::Committed(index) => write!(f, "committed {index}"),
            Self::Applied(index) => write!(f, "applied {index}"),
            Self::Durable(index) => write!(f, "durable {index}"),
            Self::Snapshot(index) => write!(f, "snapshot {index}"),
            Self::Started => f.write_str("started"),
            Self::Stopped(why) => write!(f, "stopped: {why}"),
            Self::Paused(true) => f.write_str("stands still"),
            Self::Paused(false) => f.write_str("goes on"),
            Self::Client { client, text } => write!(f, "client {client}: {text}"),
            Self::Action(words) => f.write_str(words),
            Self::Violation(words) => write!(f, "VIOLATION: {words}"),
        }
    }
}

impl Fate {
    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::Arrived => "arrived",
            Self::Lost => "lost",
        }
    }
}
