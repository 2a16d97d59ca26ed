//! The runtime: runs a node with threads, channels and a clock.
//!
//! A **main loop** is a thread that owns some [`RawNode`](crate::RawNode)s and one channel. It receives messages from peers,
//! requests from clients and reports of the other threads, calls `step`, `propose` and `tick`, and then does what each `Ready`
//! asks for. `runtime/main_loop.rs` shows all of that. A [`Node`] is one loop with one node. A [`Host`] has a few loops for
//! any number of nodes.
//!
//! Work that may take long is done outside the loop:
//!
//! - the **writer** takes all jobs that wait, stages each of them, and makes them all durable with one sync (group
//!   commit). When it reports that, the loop sends the messages that had to wait for the write, and counts this node's
//!   copy of the entries. The nodes of a [`Host`] share one writer. If their storages are parts of one log, they also
//!   share its syncs;
//! - the **applier** calls the state machine. It applies the entries that wait as one batch, which ends early if its time
//!   slice is over, and tells the clients the outcomes directly.
//!
//! So a leader goes on sending, ticking and receiving while its disk or its state machine is busy. Whatever arrives during an
//! iteration, a sync or a batch is processed together in the next one. So batches become larger when a node is busier.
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

pub(crate) mod applier;
mod applier_pool;
mod clock;
mod commit_notices;
pub(crate) mod driver;
pub(crate) mod error;
mod event;
mod guard;
mod handle;
mod host;
mod job_queue;
pub mod leadership;
mod main_loop;
mod metrics;
mod node;
mod options;
mod quiesce;
mod request;
mod running_node;
mod shared;
mod status;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod thread_role;
mod validate;
mod writer;
mod writer_thread;

pub(crate) use self::{
    applier::{
        activity::Call,
        checkpoint::is_checkpoint_marker,
        machine::{Check, Machine, MachineStatus},
        wait_for_descriptor,
    },
    driver::log_time::LogClock,
    error::panic_message,
    request::{
        batch::Outcomes,
        ticket::{Completion, WakeUp, call},
    },
    thread_role::ThreadRole,
    validate::check_settings,
};
pub use self::{
    driver::snapshots::Export,
    error::{Part, StartError, StopReason},
    handle::{Handle, status_changes::StatusChanges},
    host::Host,
    metrics::Totals,
    node::Node,
    options::{Options, OptionsError},
    request::{
        consistency::Consistency,
        outcome::{MembershipError, Outcome, Refusal, RefusalReason, UnknownReason},
        ticket::{StillPending, Ticket},
    },
    status::{
        Counters, MemberStatus, NodeStatus, ReplicaRole,
        failure::{Failure, FailureCause, Method},
    },
};
pub use crate::health::{Condition, ConditionKind, Severity};
