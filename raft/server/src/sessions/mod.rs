//! Client sessions: each command takes effect exactly once, even if it is proposed several times (thesis
//! §6.3).
//!
//! When a leader fails, its clients do not know whether their commands were applied
//! ([`Outcome::Unknown`](crate::node::Outcome::Unknown)). Retrying may apply a command twice, and not
//! retrying may lose it. In a session, the client gives each command a **sequence number**, and the state
//! machine stores the response under that number. A duplicate command has no effect and gets the original
//! response.
//!
//! Each group has a [`SessionTable`]. The responses are part of the replicated state, so they survive leader
//! changes, restarts and snapshots.
//!
//! # Order
//! An **ordered** command is applied only if its predecessor was, or if the client has acknowledged all lower
//! sequence numbers, so that none of them can be applied anymore. Otherwise it leaves no trace, and the client
//! retries from the gap. Each command is therefore applied in its place or never.
//!
//! # Dry runs
//! A command in a session that does not exist is a **dry run**. The leader rejects it for the same reasons as the real
//! command, and otherwise it costs one entry and has no effect.
//!
//! # When a session ends
//! A session ends at the same log entry on all nodes, for one of three reasons:
//!
//! - The session was idle for longer than its [timeout](SessionOptions::timeout).
//! - The session was [evicted](#limits) to make room for others.
//! - The client closed the session or was dropped.
//!
//! Losing the connection does not end a session. The cluster rejects commands from an expired session, and
//! the client then transparently opens a new session and retries. The exception is a command that may have
//! been applied before the session expired: its outcome can no longer be determined, so the caller gets
//! [`CallError::Unknown`](crate::client::CallError::Unknown).
//!
//! # Limits
//! Both the number of sessions and the total size of their stored responses are limited:
//!
//! | limit exceeded | what happens | what the client may see |
//! |---|---|---|
//! | session count | the least recently used session is evicted | an unknown outcome, only if it was retrying a command |
//! | response size | the largest response is discarded, but the nodes remember that its command was applied | [`ReplyDiscarded`](crate::client::CallError::ReplyDiscarded), only if it retries that command |
//!
//! A command is never applied twice. The guide (`docs/guide/limits.md`) lists the limits.
//!
//! # Log time
//! Session timeouts and [`Replicated::advance_time`](crate::Replicated::advance_time) both use log time: the
//! leader writes a timestamp from its monotonic clock into each command. Client clocks and wall clocks are
//! irrelevant. Log time does not advance while there is no leader. The guide (`docs/guide/state_machines.md`)
//! describes its accuracy.

mod command;

mod response;

mod system;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use self::table::SessionUsage;
pub(crate) use command::stamp;
pub use command::{FormatError, SessionCommand, SessionId, SessionOptions};
pub(crate) use response::{Reply, SessionRejection, SessionResponse};
pub(crate) use system::{SnapshotHeader, SystemCommand, SystemState};
pub(crate) use table::{SessionTable, StoredSessions};
