//! Raft, from zero.
//!
//! # The problem
//!
//! A program that must survive the loss of a machine runs on several machines. Its clients should see one
//! program that never forgets anything and never contradicts itself. If every machine starts from the same
//! state, and applies the same deterministic commands in the same order, then all of them have the same state
//! at the same point. So the machines have to agree on one thing only: a **log** of commands. Raft is an
//! algorithm for that (Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*, cited
//! here as §, and Ongaro's thesis). It works as long as a majority of the machines runs and is connected. The
//! network may delay, reorder, duplicate or lose messages, and machines may crash at any point.
//!
//! # The log
//!
//! Each machine is a node with a [`NodeId`]. It has a log of entries, each an [`Entry`] at a [`LogIndex`]
//! that is counted from 1. Time is divided into **terms**, which are numbered by [`Term`]. Each term has at
//! most one **leader**, and only the leader decides what is appended to the log during its term. An entry is
//! identified by its index and the term in which it was created. This is its [`EntryId`], printed as
//! `index@term`.
//!
//! An entry is **committed** when it is certain that it will stay at its index for ever, on every node. This
//! is the case when a leader knows that a majority of nodes has the entry on disk, in the leader's own term
//! (`commit.rs`). Committed entries are **applied** to the state machine, in their order. Everything below
//! serves to keep this promise.
//!
//! # Who leads: `election.rs`
//!
//! A node is a follower, a pre-candidate, a candidate or a leader ([`StateRole`]). A follower that hears
//! nothing from a leader for its **election timeout** starts an election. The length of this timeout is
//! random, and is drawn again each time. The node moves to the next term, votes for itself, and asks the
//! others for their votes ([`Message::VoteRequest`]). If a majority votes for it, it becomes the leader.
//!
//! A node votes for one candidate in each term at most, and only if the candidate's log is at least as up to
//! date as its own: the last [`EntryId`] of the candidate must not be smaller. Every majority of voters has a
//! node in common with every majority that has a committed entry. So the winner of an election has all
//! committed entries.
//!
//! Two extensions are switched on by default. First, a node asks whether it *would* be elected before it
//! starts an election ([`Message::PreVoteRequest`], thesis §9.6). So a node that was cut off cannot replace a
//! working leader just by coming back. If two nodes ask in the same tick, the one with the greater id has
//! precedence, so that they do not split the votes. Second, a leader steps down if no majority has answered
//! it for an election timeout, and nodes that hear from a leader refuse to vote (thesis §6.2, §4.2.3).
//!
//! If the program notices that the leader's process has ended, it [reports](RawNode::report_down) that, and
//! the followers need not wait for their timeouts. `failover.rs` explains why a false report is harmless.
//!
//! # How logs become equal: `replication.rs`
//!
//! The leader sends each follower the entries that it lacks, together with the id of the entry right before
//! them ([`Message::AppendRequest`]). A follower that does not have that entry rejects the message, with a
//! hint about where the logs differ. The leader then tries again further back. A follower that has the entry
//! removes conflicting entries after it, appends the new ones, and acknowledges them **when they are
//! durable** ([`Message::AppendAccepted`]). It follows by induction that two logs which have the same entry
//! are equal up to there.
//!
//! For each follower, the leader keeps a [`Progress`]. As long as it does not know up to where the logs are
//! equal, it *probes*: it sends one append at a time. When it knows, it *replicates*: it sends appends
//! without waiting for the answers, within a window. If the log no longer has the entries that a follower
//! needs, the leader sends its state machine instead, as a [`Snapshot`] (`snapshot.rs`).
//!
//! # When an entry is committed: `commit.rs`
//!
//! The leader commits an entry of its own term when a majority of the voters has it on disk. The leader
//! itself may be one of them. Entries of earlier terms are only committed together with an entry of the
//! leader's own term. Even if a majority has an old entry, a later leader could still replace it (§5.4.2,
//! Figure 8). A new leader first appends a no-op entry, so that it need not wait for a client's command (§8).
//! Followers learn the commit index from the next message.
//!
//! # Proposals and reads: `proposals`, `read_index`
//!
//! Commands of clients are **proposals**. A leader appends them, and a follower forwards them to the leader.
//! A read does not have to be written to the log. The leader notes its commit index, and confirms with a
//! round of heartbeats that no other leader has replaced it. The read is then answered by a state machine
//! that has applied everything up to the noted index (thesis §6.4).
//!
//! # Who belongs to the cluster: `conf_change.rs`, and handing over: `leader_transfer.rs`
//!
//! Changes of membership are entries in the log, too ([`ConfChange`]). Adding or removing a single voter is
//! safe without further steps, because every majority before the change has a node in common with every
//! majority after it. All other changes go through a **joint** configuration, in which both the old and the
//! new voters have to agree ([`Membership`], §6). A change takes effect when it is applied. Learners receive
//! the log, but do not vote.
//!
//! A leader can transfer its leadership to another node. It sends this node the rest of the log, refuses new
//! proposals for a moment, and tells the node to start an election ([`Message::TimeoutNow`]).
//!
//! # What survives a crash: [`Ready`]
//!
//! After a crash, a node only has what was on disk: its log, its latest snapshot, and its [`HardState`]. The
//! hard state contains the term, the vote in that term, and the commit index. Before other nodes can rely on
//! something, it must be durable. This applies above all to votes, and to acknowledgements of entries. But
//! the core itself writes and sends nothing. It is a plain state machine: it takes messages, ticks and
//! proposals, and returns a [`Ready`], which says what to send, to write and to apply. It holds each promise
//! back until its write is durable. This makes every execution repeatable, and the core is the same in a
//! server, in a test and in a simulation.
//!
//! # How to read the code
//!
//! [`RawNode`] is the public interface. `raft/mod.rs` has the state of a node. `role.rs` has the data of each
//! role, and the transitions between them. `step.rs` compares the terms of messages, and has the table of
//! their handlers. Then there is one file for each part of the protocol, with requests and answers together,
//! as described above. `log` tracks the positions in the log, with the help of `in_memory.rs`. `progress` is
//! the leader's view of its followers. `quorum` computes majorities, for one or two sets of voters. `storage`
//! is the interface to the disk. `invariants.rs` says what is always true, and debug builds check it after
//! each call.
//!
//! Time is counted in calls of [`RawNode::tick`]. Everything that can time out stores the tick in which it
//! has begun, and times out when `now >= began + limit`.
//!
//! # Sending and storing
//!
//! Messages and the parts of a log are plain Rust types. Two optional features convert them to bytes:
//!
//! - `prost` adds the module `wire`, which uses the protocol buffers of raft-rs.
//! - `serde` implements `Serialize` and `Deserialize` for [`Envelope`], [`Entry`], [`HardState`],
//!   [`Membership`], [`Snapshot`], [`ConfChange`] and their parts. It works with formats that describe
//!   themselves, such as JSON, and with those that do not, such as postcard.
//!
//! Both check what they decode by the same rules. For example, they refuse entries with a gap between them.
//!
//! # What is not here
//!
//! A node has no threads, clocks, sockets, files or locks, and no random numbers that do not come from the
//! seed. These belong to the runtime. There is no state machine. Without the default feature `std`, the crate
//! is `no_std`.
//!
//! Byzantine faults are out of scope by design. A message that no correct node would send is refused
//! ([`StepError`]), but a peer that lies consistently can break the agreement.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(any(test, feature = "conformance")), no_std)]

extern crate alloc;
#[cfg(all(feature = "std", not(any(test, feature = "conformance"))))]
extern crate std;

#[cfg(any(feature = "prost", feature = "serde"))]
mod codec;
mod config;
#[cfg(feature = "conformance")]
pub mod conformance;
mod debug_with_message;
mod entries;
mod entry;
mod error;
mod invariants;
mod log;
mod message;
mod progress;
mod quorum;
mod raft;
mod raw_node;
mod ready;
mod status;
mod storage;
mod tracer;
mod types;
#[cfg(feature = "prost")]
pub mod wire;

pub use config::{Config, ConfigError};
pub use entries::{Entries, NotContiguous};
pub use entry::{Context, Entry, EntryKind, ForwardId, Proposal};
pub use error::{
    CampaignError, ConfChangeError, NewError, ProposeError, ReadError, ReadyError, StepError, TransferError,
    UsageError,
};
pub use message::{Envelope, ForwardOrder, Message};
pub use progress::SnapshotStatus;
pub use quorum::{
    ChangeError, ChangeFormat, ChangeStep, ConfChange, JointConfig, MajorityConfig, Membership, Transition,
};
pub use raft::role::StateRole;
pub use raw_node::RawNode;
pub use ready::{
    AppliedConfChange, Forward, ForwardOutcome, Leadership, Proposed, Read, ReadId, ReadOutcome, Ready,
    Transfer, TransferOutcome, Verification,
};
pub use status::{Elections, Progress, ProgressState, Status};
pub use storage::{HardState, RaftState, Snapshot, SnapshotData, Storage, StorageError, StorageWriter};
#[cfg(feature = "std")]
pub use storage::{MemStorage, SnapshotSaver, SnapshotSource, WriteSnapshotFn};
pub use types::{EntryId, LogIndex, NodeId, Term};

pub use bytes::{Bytes, BytesMut};
pub use slog::Logger;

/// Returns a logger that drops everything, for [`RawNode::new`].
pub fn discard_logger() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

/// Tests the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// What only tests and the simulator need. It may change in every version.
#[doc(hidden)]
pub mod internals {
    pub use crate::{config::ConfigOverrides, tracer::*};
}
