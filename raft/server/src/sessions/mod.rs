//! Client sessions: each command takes effect exactly once, even if it is proposed several times (thesis
//! §6.3).
//!
//! When a leader fails, its clients do not know whether their commands were applied
//! ([`Outcome::Unknown`](crate::node::Outcome::Unknown)). If a client tries again, the command may be applied
//! twice. If it does not, the command may be lost. In a session, the client gives each command a **sequence
//! number**, and the state machine stores the response with this number. If the same command comes again, it
//! changes nothing and gets the first response.
//!
//! Each group of a server has a [`SessionTable`]. The responses are part of the replicated state, so they
//! survive changes of the leader, restarts and snapshots.
//!
//! # When a session ends
//! A session ends on all nodes at the same entry of the log. There are three reasons:
//!
//! - No command of the session has come for its [timeout](SessionOptions::timeout).
//! - Other sessions [need its room](#limits).
//! - Its client has closed it, or was dropped.
//!
//! A lost connection does not end a session. The cluster refuses commands of a session that has ended. The
//! client then opens another session and sends the command again, without an error for its user. There is one
//! exception: if an earlier attempt may have been applied before the session ended, it is no longer possible
//! to find out. Then the user gets [`CallError::Unknown`](crate::client::CallError::Unknown).
//!
//! # Limits
//! There is a maximum number of sessions, and a maximum of bytes for their stored responses:
//!
//! | there is no room for | what happens | what its client may see |
//! |---|---|---|
//! | a session | the least recently used session ends | an unknown outcome, only if it was repeating a command |
//! | a response | the largest response is discarded, but the nodes remember that its command was applied | [`ReplyDiscarded`](crate::client::CallError::ReplyDiscarded), only if it sends that command again |
//!
//! In no case is a command applied twice. The guide (`docs/guide/limits.md`) has the numbers.
//!
//! # The log's time
//! The timeouts of sessions and [`Replicated::advance_time`](crate::Replicated::advance_time) use the same
//! time, which is part of the log. The leader writes a timestamp from its monotonic clock into each command.
//! The clocks of clients do not matter, and neither does the date on any machine. The time stands still while
//! there is no leader. The guide (`docs/guide/state_machines.md`) says how exact it is.

mod command;

mod response;

mod system;
mod table;
#[cfg(test)]
pub(crate) mod tests;

pub use self::table::SessionUsage;
pub(crate) use command::stamp;
pub use command::{FormatError, SessionCommand, SessionId, SessionOptions};
pub use response::{Reply, SessionRejection, SessionResponse};
pub(crate) use system::{SnapshotHeader, SystemCommand, SystemState};
pub(crate) use table::{SessionTable, StoredSessions};
