//! The runtime: runs a node with threads, channels and a clock.
//!
//! A [`Node`] consists of a [`RawNode`](crate::RawNode) and a **main loop**. The loop receives messages from peers,
//! requests from clients, reports and ticks through channels. In each turn, it processes
//! what has arrived, and then does what the `RawNode` asks for. The loop has no thread of its own. A few [`Workers`]
//! run the loops of all nodes of a process, each one when something has arrived for it.
//!
//! Work that may take long is done outside the loop:
//!
//! - the **writer** takes all jobs in its queue, stages each of them, and makes them all durable with one sync (group
//!   commit). When it reports that, the loop sends the messages that had to wait for the write, and counts this node's
//!   copy of the entries. The nodes of a [`Host`] share one writer. If their storages are parts of one log, they also
//!   share its syncs;
//! - the **applier** takes all jobs in its queue and applies them as one batch, which ends early if its time slice
//!   is over. It tells the clients the outcome directly, and wakes the loop only if the loop waits for its report.
//!
//! ```text
//!  clients ──requests──► ┌──────┐ ──write jobs──► writer  (storage)
//!  peers ───messages───► │ loop │ ◄──reports─────
//!  clock ─────ticks────► │      │ ──apply jobs──► applier (state machine) ──outcomes──► clients
//!                        └──────┘ ◄──reports─────
//! ```
//!
//! So a leader goes on sending, ticking and receiving while its disk is busy, and a slow disk delays only what has to
//! be written. Whatever arrives during a turn, a sync or a batch is processed together in the next one. So batches
//! become larger when a node is busier.
//!
//! In some cases a thread would cost more than it saves. The loop then does the work itself, in line: it writes to
//! storage that does [not wait for a device](crate::StorageWriter::waits_for_device), and it calls the state machine
//! unless that has [its own thread](ApplyOn::OwnThread).
//!
//! A `Driver` makes all decisions. It uses no threads, channels or clocks. A
//! `Writer` and an `Applier` execute its jobs, on any thread.
//!
//! Only the applier and the [`Handle`] know the type of the state machine. The loop passes clients and queries on
//! without looking at them. So the loop is compiled once, with the library, and not again for each state machine.
//!
//! **Memory is bounded.** A leader accepts at most
//! [`Config::max_uncommitted_bytes`](crate::Config::max_uncommitted_bytes) of entries that are not committed yet, or
//! not durable on its own disk. A follower receives at most as much as its leader's window allows. The applier is given
//! at most [`Config::max_applying_bytes`](crate::Config::max_applying_bytes) at a time.
//!
//! **A full disk does not stop a node.** A node whose storage is full refuses commands with
//! [`StorageFull`](RefusalReason::StorageFull). It still votes and answers queries, and tries to transfer leadership to
//! a node that has room. Entries that it had accepted before wait, and are not acknowledged. When there is room again,
//! the node continues by itself.
//!
//! **Every client gets an answer.** Each command and each query ends with exactly one [`Outcome`], even if the state
//! machine panics, the disk fails, or one of them hangs while the node is stopped. The node never calls a part again
//! that has failed.

pub(crate) mod clock;
pub(crate) mod driver;
pub(crate) mod error;
pub(crate) mod guard;
pub(crate) mod handle;
mod host;
pub mod leadership;
mod main_loop;
mod metrics;
mod node;
mod options;
pub(crate) mod quiesce;
mod request;
mod scheduler;
mod status;
#[cfg(test)]
mod test_state_machine;

pub use crate::health::{Condition, Severity};
pub(crate) use clock::{Clock, SystemClock};
pub use driver::requests::exports::Export;
pub(crate) use driver::{
    applier::supervisor::Supervisor,
    call_times::TimedCall,
    snapshot::checkpoint::{apply_and_commit, open_checkpoint_marker},
};
pub(crate) use error::panic_message;
pub use error::{Part, StartError, StopReason};
pub use handle::{Handle, status_changes::StatusChanges};
pub use host::Host;
pub use metrics::Totals;
pub use node::Node;
pub(crate) use node::validate::free_descriptors;
pub use options::{ApplyOn, Options, OptionsError};
pub(crate) use request::completion::{Completion, call};
pub use request::outcome::MembershipError;
pub use request::{
    consistency::Consistency,
    outcome::{Outcome, Refusal, RefusalReason, UnknownReason},
    ticket::{StillPending, Ticket},
};
pub use scheduler::Workers;
pub(crate) use scheduler::runs_a_loop;
pub use status::{Counters, MemberReport, NodeStatus, failure::Failure};
