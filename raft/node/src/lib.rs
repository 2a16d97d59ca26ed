//! Runs a Raft node with threads, channels and a clock. Start with [`Node`] and its [`Handle`].
//!
#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! A **main loop** is a thread that owns some [`RawNode`](crate::consensus::RawNode)s and one channel. It
//! receives peer messages, client requests and reports from the other threads, calls `step`, `propose` and
//! `tick`, and then processes each `Ready`. See `main_loop.rs`. A [`Node`] is one loop with one node. A
//! [`Host`] runs any number of nodes on a few loops.
//!
//! Potentially slow work runs outside the loop:
//!
//! - the **writer** stages all queued jobs and makes them durable with a single fsync (group commit). When it
//!   reports completion, the loop sends the messages that were waiting for the write, and counts this node's
//!   copy of the entries toward the quorum. The nodes of a [`Host`] share one writer. If they are stored in
//!   one shared log, they also share its fsyncs;
//! - the **applier** calls the state machine. It applies the queued entries as one batch, stopping early if
//!   its time slice expires, and delivers the outcomes directly to clients;
//! - the **syncer** makes an on-disk state machine's commits durable, if the state machine
//!   [supports](StateMachine::begin_sync) background syncs;
//! - the **fetcher** reads old entries for a lagging follower or state machine.
//!
//! Waking a sleeping thread takes time, so a busy loop avoids it in two ways. First, if the state machine's calls
//! have been quick, the loop's thread makes them itself instead of waking the applier. If such a call turns out to be
//! slow, a **standby** thread takes over the loop when the loop's next timer is due, or after about 2 ms at the
//! latest. Second, while events arrive less than 30 µs apart, the loop spins for up to 30 µs before it sleeps. The
//! loops of a `Server` use neither optimization.
//!
//! With slow work outside the loop, a leader keeps sending, ticking and receiving while its disk or state machine is busy.
//! Everything that arrives during an iteration, fsync or batch is processed together in the next one, so
//! batches grow with load.
//!
//! **Memory is bounded.** A leader accepts at most
//! [`Config::max_uncommitted_bytes`](crate::consensus::Config::max_uncommitted_bytes) of entries that are not
//! committed yet, or not durable on its own disk. A follower receives at most as much as its leader's window
//! allows. The applier is given at most
//! [`Config::max_applying_bytes`](crate::consensus::Config::max_applying_bytes) at a time.
//!
//! **A full disk does not stop a node.** A node whose storage is full rejects commands with
//! [`StorageFull`](RejectionReason::StorageFull). It still votes and answers queries, and tries to transfer
//! leadership to a node with free space. Entries that it already accepted stay pending and unacknowledged.
//! The node resumes automatically once space is available.
//!
//! **Every client gets a response.** Each command and query completes with exactly one [`Outcome`], even if
//! the state machine panics, the disk fails, or either hangs during shutdown. The node never calls a failed
//! component again.
//!
//! Paths that start with `docs` refer to [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod applier;
mod clock;
mod driver;
mod epoch_header;
mod error;
mod export;
mod fetcher;
mod handle;
mod host;
#[doc(hidden)]
pub mod internals;
mod job_queue;
pub mod leadership;
mod log_time;
mod main_loop;
pub mod metrics;
mod node;
mod options;
mod report;
mod request;
mod snapshotter;
mod state_machine;
mod status;
#[cfg(test)]
pub(crate) mod tests;
pub mod transport;
mod writer;

pub use quorate_consensus as consensus;
use quorate_env::{self as env, group, health, util};
pub use quorate_env::{
    group::GroupId,
    health::{Condition, ConditionKind, Severity},
    logging,
};

pub use self::{
    error::{BoxError, Component, RestoreError, StartError, StateError, StopReason, UnknownCommand},
    export::{Export, ImportError},
    handle::{Handle, leadership_changes::LeadershipChanges, status_changes::StatusChanges},
    metrics::{durations::Durations, node::Totals},
    node::{Node, builder::NodeBuilder, host::Host},
    options::{GroupConfig, Options, OptionsError},
    request::{
        consistency::Consistency,
        outcome::{
            MembershipError, Outcome, Rejection, RejectionReason, RequestError, SizeLimit, UnknownReason,
        },
        ticket::{StillPending, Ticket},
    },
    state_machine::{StateMachine, SyncFn, extension::Extension},
    status::{
        Counters, MemberStatus, NodeStatus, ReplicaRole,
        failure::{Failure, FailureCause, Method},
    },
};
