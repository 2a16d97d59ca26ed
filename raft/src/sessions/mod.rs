//! Client sessions: each command takes effect exactly once, even if it is proposed several times (thesis §6.3).
//!
//! When a leader fails, its clients do not know whether their commands were applied
//! ([`Outcome::Unknown`](crate::Outcome::Unknown)). If a client tries again, the command may be applied twice. If it
//! does not, the command may be lost. In a session, the client gives each command a **sequence number**, and the state
//! machine stores the response with this number. If the same command comes again, it changes nothing and gets the first
//! response.
//!
//! [`Sessions`] adds this to your state machine. The responses are part of the replicated state, so they survive
//! changes of the leader, restarts and snapshots.
//!
//! # A counter that counts each increment once
//! ```
//! use std::{io::Read, time::Duration};
//!
//! use bytes::Bytes;
//! use quorate::{
//!     Config, LogIndex, MemNetwork, MemStorage, Node, NodeId, Options, RestoreError, SnapshotWriter, StateMachine,
//!     sessions::{Session, SessionOptions, Sessions},
//! };
//! use slog::{Discard, Logger, o};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Response = u64; // a `StoredResponse`
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, _index: LogIndex, _command: &Bytes) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//!     fn snapshot(&self) -> SnapshotWriter {
//!         let value = self.0.to_le_bytes();
//!         Box::new(move |output| output.write_all(&value))
//!     }
//!     fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
//!         let mut value = [0; 8];
//!         snapshot.read_exact(&mut value)?;
//!         self.0 = u64::from_le_bytes(value);
//!         Ok(())
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let id = NodeId(1);
//! let network = MemNetwork::new();
//! let node = Node::start(
//!     Config::new(id, 1),
//!     Options::default(),
//!     Sessions::new(Counter::default()),
//!     MemStorage::with_voters([id]),
//!     network.transport(id),
//!     Logger::root(Discard, o!()),
//! )?;
//!
//! let timeout = Duration::from_secs(10);
//! let session = Session::new(node.handle(), SessionOptions::default());
//! // Proposes the command until there is a response. However often that is, the counter counts once.
//! assert_eq!(session.call("increment", timeout)?, 1);
//!
//! // Several at once: each ticket proposes its command again as needed while it is waited for.
//! let mut tickets: Vec<_> = (0..10).map(|_| session.propose("increment")).collect();
//! for ticket in &mut tickets {
//!     ticket.wait(timeout)?;
//! }
//!
//! assert_eq!(node.handle().query(()).wait(timeout)?.applied(), Some(11));
//! session.close(timeout)?;
//! # Ok(())
//! # }
//! ```
//!
//! # What a session does not cover
//! A session belongs to one run of a program. After a crash, the program cannot use its old session to find out whether
//! its last command was applied. For such commands, [keep keys in your state](crate::guide::clients#keys-of-requests).
//!
//! [`SessionCommand::Plain`] is a command without a session. All commands in the log of a [`Sessions`] are
//! [`SessionCommand`]s. If your program serves clients in other processes, it can pass on their bytes with
//! [`Handle::propose`](crate::Handle::propose).
//!
//! # When a session ends
//! A session ends on all nodes at the same entry of the log. There are three reasons:
//!
//! - No command of the session has come for its [timeout](SessionOptions::timeout).
//! - Other sessions [need its room](#limits).
//! - Its client has closed it, or was dropped.
//!
//! A lost connection does not end a session. The cluster refuses commands of a session that has ended. [`Session`] then
//! opens another session and sends the command again, without an error for its user. There is one exception: if an
//! earlier attempt may have been applied before the session ended, it is no longer possible to find out. Then the user
//! gets [`SessionError::InDoubt`].
//!
//! # Limits
//! There is a maximum number of sessions, and a maximum of bytes for their stored responses:
//!
//! | there is no room for | what happens | what its client may see |
//! |---|---|---|
//! | a session | the least recently used session ends | [`SessionError::InDoubt`], only if it was repeating a command |
//! | a response | the largest response is discarded, but the nodes remember that its command was applied | [`SessionError::ResponseDiscarded`], only if it sends that command again |
//!
//! In no case is a command applied twice. [The guide](crate::guide::limits#sessions) has the numbers.
//!
//! # The log's time
//! The timeouts of sessions and [`Replicated::advance_time`](crate::Replicated::advance_time) use the
//! same time, which is part of the log. The leader writes a [timestamp](crate::Timestamp) from its monotonic clock into
//! each command. The clocks of clients do not matter, and neither does the date on any machine. The time stands still
//! while there is no leader. [The guide](crate::guide::state_machines#time) says how exact it is.
//!
//! # Updates
//! Update all servers before any client uses a new kind of command. A server that does not know a
//! command refuses it, and [stops](crate::runtime::StopReason::UnknownCommand) if a newer leader has accepted it.

mod attempts;
mod client;
mod command;
mod error;
mod format;
mod response;
mod route;
mod shared;
mod snapshot;
mod state_machine;
mod table;
#[cfg(test)]
mod tests;
mod ticket;

pub use client::Session;
pub use command::{SessionCommand, SessionId, SessionOptions};
pub use error::SessionError;
pub use format::FormatError;
pub use response::{SessionRefusal, SessionResponse, StoredResponse};
pub(crate) use route::Route;
pub(crate) use shared::CloseBarrier;
pub(crate) use snapshot::{skip as skip_sessions, write_none as write_no_sessions};
pub use state_machine::Sessions;
pub use ticket::SessionTicket;
