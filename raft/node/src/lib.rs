//! Runs a Raft node with threads, channels and a clock. Start with [`Node`] and its [`Handle`].
//!
#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! A **main loop** is a thread that owns some [`RawNode`](crate::consensus::RawNode)s and one channel. It
//! receives messages from peers, requests from clients and reports of the other threads, calls `step`,
//! `propose` and `tick`, and then does what each `Ready` asks for. `main_loop.rs` shows all of that. A
//! [`Node`] is one loop with one node. A [`Host`] has a few loops for any number of nodes.
//!
//! Work that may take long is done outside the loop:
//!
//! - the **writer** takes all jobs that wait, stages each of them, and makes them all durable with one sync
//!   (group commit). When it reports that, the loop sends the messages that had to wait for the write, and
//!   counts this node's copy of the entries. The nodes of a [`Host`] share one writer. If their storages are
//!   parts of one log, they also share its syncs;
//! - the **applier** calls the state machine. It applies the entries that wait as one batch, which ends early
//!   if its time slice is over, and tells the clients the outcomes directly;
//! - the **syncer** makes the commits of a state on disk durable, if that [allows](StateMachine::begin_sync) it;
//! - the **fetcher** reads old entries, for a follower or a state machine that is far behind.
//!
//! So a leader goes on sending, ticking and receiving while its disk or its state machine is busy. Whatever
//! arrives during an iteration, a sync or a batch is processed together in the next one. So batches become
//! larger when a node is busier.
//!
//! **Memory is bounded.** A leader accepts at most
//! [`Config::max_uncommitted_bytes`](crate::consensus::Config::max_uncommitted_bytes) of entries that are not
//! committed yet, or not durable on its own disk. A follower receives at most as much as its leader's window
//! allows. The applier is given at most
//! [`Config::max_applying_bytes`](crate::consensus::Config::max_applying_bytes) at a time.
//!
//! **A full disk does not stop a node.** A node whose storage is full refuses commands with
//! [`StorageFull`](RejectionReason::StorageFull). It still votes and answers queries, and tries to transfer
//! leadership to a node that has room. Entries that it had accepted before wait, and are not acknowledged.
//! When there is room again, the node continues by itself.
//!
//! **Every client gets an answer.** Each command and each query ends with exactly one [`Outcome`], even if
//! the state machine panics, the disk fails, or one of them hangs while the node is stopped. The node never
//! calls a part again that has failed.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod applier;
mod clock;
mod driver;
mod error;
mod export;
mod fetcher;
mod handle;
mod job_queue;
pub mod leadership;
mod log_time;
mod main_loop;
pub mod metrics;
mod node;
mod options;
mod quiesce;
mod report;
mod request;
mod snapshotter;
mod state_machine;
mod status;
#[cfg(test)]
pub(crate) mod tests;
pub mod transport;
pub mod typed;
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
    metrics::node::Totals,
    node::{Node, host::Host},
    options::{Options, OptionsError},
    request::{
        consistency::Consistency,
        outcome::{MembershipError, Outcome, Rejection, RejectionReason, RequestError, UnknownReason},
        ticket::{Completion, StillPending, Ticket, WakeUp},
    },
    state_machine::{StateMachine, SyncFn, extension},
    status::{
        Counters, MemberStatus, NodeStatus, ReplicaRole,
        failure::{Failure, FailureCause, Method},
    },
    typed::Replicated,
};

/// What only the crate `quorate` needs, to run replicas and to serve clients. It may change in every version.
#[doc(hidden)]
pub mod internals {
    pub use crate::typed::{
        encoding::{decode_new_command, encode_to_vec, encode_within, read_state},
        state_machine::write_state,
        verify::write_and_verify,
    };
    pub use crate::{
        applier::{activity::Call, checkpoint::checkpoint_index},
        handle::HandleExt,
        node::{host::HostExt, validate::check_settings},
        options::Overrides,
        request::batch::Outcomes,
    };
}
