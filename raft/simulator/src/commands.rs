//! The commands and queries that clients send to the [ledger](crate::ledger), and its replies.

use std::{fmt, time::Duration};

use bytes::Bytes;
use quorate::GroupId;
use serde::{Deserialize, Serialize};

use crate::{plan::Bug, typed::Release};

/// The state machine version of the latest release. The previous release supports only version 1.
pub const LATEST: u32 = 3;

/// The reply to every command: a summary of the state after it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct View {
    /// The ID of the first applied command. It distinguishes a group from an earlier one with the same name.
    pub origin: Option<u64>,
    /// How many commands were applied.
    pub position: u64,
    /// A digest of the commands, and of the version and the time at which each was applied.
    pub digest: u64,
    /// The log time at which the last command was applied.
    pub time: Duration,
    /// The number of version upgrades. The active version is `upgrades + 1`.
    pub upgrades: u32,
    pub(crate) has_lease: bool,
    /// Whether this is the state of another cluster.
    pub is_foreign: bool,
    /// If the initial state was an [`Argument::Later`](crate::ledger::Argument::Later), the ID of the group that
    /// was required to ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ignored_by: Option<GroupId>,
    /// Describes how the library violated the state machine contract, if it did.
    pub broken_rule: Option<String>,
    /// The reply from the user's state machine.
    pub(crate) user_reply: Option<Bytes>,
}

impl View {
    /// Counts the command `number`, applied at log time `clock` in a ledger with this `seed`.
    pub fn append(&mut self, number: u64, seed: u64, clock: Duration) {
        self.position += 1;
        self.time = clock;
        for word in [seed, number, self.upgrades.into(), clock.subsec_millis().into()] {
            self.digest = (self.digest ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }
}

/// A ledger command. Each command that changes the state carries a unique command number as its ID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    Append(u64),
    /// Like `Append`, but requires version 2.
    AppendV2(u64),
    /// Like `Append`, and starts a lease of the given duration.
    Lease(u64, Duration),
    /// Like `Append`, and replaces the blob in the state.
    Store(u64, Blob),
    /// Like `Append`, and stores the blob under the key in the second field.
    Put(u64, u64, Blob),
    /// Like `Append`, but padded to enlarge its log entry.
    Padded(u64, Blob),
    /// Like `Append`, and adds this many bytes to the reply.
    Fetch(u64, usize),
    /// Like `Append`, and applies a command to the user's state. The second field is the version it requires.
    User(u64, u32, Bytes),
    /// Changes nothing.
    Nop,
    /// Changes nothing, but pads the reply with the given number of bytes and sleeps for the given duration.
    Costly(usize, Duration),
    /// Triggers the given bug. Not counted as a command.
    Poison(u64, Bug),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Returns the summary of the state.
    Get,
    /// Like `Get`, but [blocks](crate::ledger::load::hold_queries) the state machine first. In an on-disk state machine, the
    /// query holds a lock that blocks commits.
    SlowGet,
    /// Like `Get`, but runs as a background read that blocks before answering. Only its own thread is
    /// blocked.
    BackgroundGet,
    /// Like `Get`, and queries the user's state. The first field is the version that the query requires.
    GetUser(u32, Bytes),
    /// Like `GetUser`, but returns an empty view while the user's answer equals `seen`, as compared by a
    /// client of the given `group` and `release`. Otherwise every command would wake the watch.
    WatchUser { version: u32, query: Bytes, seen: Bytes, group: usize, release: Release },
    /// Like `Get`, but pads the reply with the given number of bytes and sleeps for the given duration.
    Costly(usize, Duration),
    /// Always returns an empty view. The number identifies a watch, whose evaluations are counted.
    Constant(u64),
}

impl Query {
    /// Returns the encoded query for the user's state, if there is one.
    pub(crate) const fn user_query(&self) -> Option<&Bytes> {
        match self {
            Self::GetUser(_, query) | Self::WatchUser { query, .. } => Some(query),
            _ => None,
        }
    }
}

impl Command {
    /// Returns the command's unique ID, or `None` if the ledger does not count the command.
    pub const fn number(&self) -> Option<u64> {
        match self {
            Self::Append(number)
            | Self::AppendV2(number)
            | Self::Lease(number, _)
            | Self::Store(number, _)
            | Self::Put(number, ..)
            | Self::Padded(number, _)
            | Self::Fetch(number, _)
            | Self::User(number, ..) => Some(*number),
            Self::Nop | Self::Costly(..) | Self::Poison(..) => None,
        }
    }
}

pub const fn introduced_in(command: &Command) -> u32 {
    match command {
        Command::AppendV2(_) => 2,
        Command::User(_, version, _) => *version,
        _ => 1,
    }
}

/// A command that an application supporting versions up to `VERSION` can decode.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Command", into = "Command")]
pub struct Known<const VERSION: u32>(pub Command);

impl<const VERSION: u32> TryFrom<Command> for Known<VERSION> {
    type Error = &'static str;

    fn try_from(command: Command) -> Result<Self, &'static str> {
        if introduced_in(&command) <= VERSION { Ok(Self(command)) } else { Err("unknown command") }
    }
}

impl<const VERSION: u32> From<Known<VERSION>> for Command {
    fn from(known: Known<VERSION>) -> Self {
        known.0
    }
}

/// A query that an application supporting versions up to `VERSION` can decode.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Query", into = "Query")]
pub struct KnownQuery<const VERSION: u32>(pub Query);

impl<const VERSION: u32> TryFrom<Query> for KnownQuery<VERSION> {
    type Error = &'static str;

    fn try_from(query: Query) -> Result<Self, &'static str> {
        match query {
            Query::GetUser(version, _) | Query::WatchUser { version, .. } if version > VERSION => {
                Err("unknown query")
            }
            _ => Ok(Self(query)),
        }
    }
}

impl<const VERSION: u32> From<KnownQuery<VERSION>> for Query {
    fn from(known: KnownQuery<VERSION>) -> Self {
        known.0
    }
}

/// Filler bytes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob(Bytes);

impl Blob {
    pub fn new(size: usize) -> Self {
        Self(vec![1; size].into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
