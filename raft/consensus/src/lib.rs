//! The Raft consensus algorithm, explained from first principles.
//!
//! # The problem
//!
//! A service that must survive machine failures runs on several machines, yet clients should see a single,
//! consistent service that never loses data. If every machine starts from the same state and applies the same
//! deterministic commands in the same order, they all go through the same states. The machines therefore need
//! to agree on only one thing: a **log** of commands. Raft is an algorithm for reaching that agreement
//! (Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*, cited here as §, and
//! Ongaro's thesis). It makes progress as long as a majority of the machines are up and connected. The
//! network may delay, reorder, duplicate or lose messages, and machines may crash at any point.
//!
//! # The log
//!
//! Each machine is a node with a [`NodeId`] and a log. Each [`Entry`] in the log has a [`LogIndex`], starting
//! at 1. Time is divided into numbered **terms** ([`Term`]). Each term has at most one **leader**, which
//! alone decides what is appended to the log during that term. An entry is identified by its index and the
//! term in which it was created. This is its [`EntryId`], printed as `index@term`.
//!
//! An entry is **committed** once it is guaranteed to stay at its index forever, on every node. This happens
//! when a leader learns that a majority has persisted an entry from the leader's own term (`commit.rs`).
//! Committed entries are **applied** to the state machine in log order. The rest of the protocol exists to
//! uphold this guarantee.
//!
//! # Leader election: `election.rs`
//!
//! A node is a follower, a pre-candidate, a candidate or a leader ([`StateRole`]). A follower that does not
//! hear from a leader within its **election timeout**, which is randomized each time, starts an election. It
//! increments its term, votes for itself, and requests votes from the others ([`Message::VoteRequest`]). If a
//! majority votes for it, it becomes the leader.
//!
//! A node votes for at most one candidate per term, and only if the candidate's log is at least as up to date
//! as its own: the candidate's last [`EntryId`] must not be smaller. The majority that elects a leader
//! overlaps every majority that stored a committed entry, so the winner has all committed entries.
//!
//! Two extensions are enabled by default. With pre-vote, a node asks whether it *would* win before starting
//! an election ([`Message::PreVoteRequest`], thesis §9.6), so a partitioned node cannot disrupt a healthy
//! leader when it rejoins. If two nodes ask in the same tick, the higher ID takes precedence, which avoids a
//! split vote. With check-quorum, a leader steps down if it does not hear from a majority for an election
//! timeout, and nodes that hear from a leader deny votes (thesis §6.2, §4.2.3).
//!
//! If the application detects that the leader's process has exited, it can [report](RawNode::report_down) the
//! failure, so that followers need not wait for their election timeouts. `failover.rs` explains why a false
//! report is harmless.
//!
//! # Log replication: `replication.rs`
//!
//! The leader sends each follower its missing entries, along with the ID of the preceding entry
//! ([`Message::AppendRequest`]). A follower that lacks the preceding entry rejects the message with a hint
//! about where the logs diverge, and the leader retries from an earlier index. Otherwise, the follower
//! truncates any conflicting entries, appends the new ones, and acknowledges them **once they are durable**
//! ([`Message::AppendAccepted`]). By induction, two logs that share an entry are identical up to that entry.
//!
//! The leader tracks each follower's [`Progress`]. Until it knows how far their logs match, it *probes*,
//! sending one append at a time. After that it *replicates*, pipelining appends within a window. If the
//! entries that a follower needs have been compacted, the leader sends a [`Snapshot`] of its state machine
//! instead (`snapshot.rs`).
//!
//! # Committing entries: `commit.rs`
//!
//! The leader commits an entry from its own term once a majority of voters, possibly including itself, has
//! persisted it. Entries from earlier terms are committed only indirectly, along with an entry from the
//! current term, because a later leader could overwrite an old entry even if a majority has it (§5.4.2,
//! Figure 8). A new leader therefore appends a no-op entry instead of waiting for a client command (§8).
//! Followers learn the commit index from the next message.
//!
//! # Proposals and reads: `proposals`, `read_index`
//!
//! Client commands enter as **proposals**. A leader appends them, and a follower forwards them to the leader.
//! Reads bypass the log: the leader records its commit index, and confirms with a heartbeat round that it is
//! still the leader. The read can then be served by any state machine that has applied that index (thesis
//! §6.4). A follower retransmits both kinds of request if the leader does not respond (`retransmission.rs`).
//!
//! # Membership changes and leadership transfer: `conf_change.rs`, `leader_transfer.rs`
//!
//! Membership changes are also log entries ([`ConfChange`]). A single voter can safely be added or removed in
//! one step, because every old majority overlaps every new majority. All other changes go through a **joint**
//! configuration, in which both the old and the new voters must agree ([`Membership`], §6). A change takes
//! effect when it is applied. Learners receive the log, but do not vote.
//!
//! To transfer leadership, the leader briefly rejects new proposals, brings the target's log up to date, and
//! tells the target to start an election ([`Message::TimeoutNow`]).
//!
//! # Durability: [`Ready`]
//!
//! After a crash, a node has only what it persisted: its log, its latest snapshot and its [`HardState`]
//! (term, vote and commit index). State must be durable before other nodes rely on it, in particular votes
//! and acknowledged entries. The core itself performs no I/O. It is a pure state machine that takes messages,
//! ticks and proposals, and returns a [`Ready`] listing what to send, persist and apply. It holds back votes
//! and acknowledgments until the corresponding write is durable. Every execution is therefore reproducible,
//! and the same core runs in servers, tests and simulations.
//!
//! # How to read the code
//!
//! [`RawNode`] is the public interface. `raft/mod.rs` defines the node's state, and `role.rs` the per-role
//! state and role transitions. `step.rs` checks message terms and dispatches to the handlers. Each
//! sub-protocol described above has one file with its request and response handlers. `log` tracks the log
//! indexes, backed by `in_memory.rs`. `progress` is the leader's view of its followers. `quorum` computes
//! simple and joint majorities. `storage` is the interface to the disk. `invariants.rs` lists the invariants,
//! which debug builds check after each call.
//!
//! Time is measured in calls to [`RawNode::tick`]. Every timer records its start tick, and expires when
//! `now >= start + limit`.
//!
//! # Serialization
//!
//! Messages and persistent state are plain Rust types. Two optional features serialize them:
//!
//! - `prost` adds the `wire` module, which uses the raft-rs protobuf format.
//! - `serde` implements `Serialize` and `Deserialize` for [`Envelope`], [`Entry`], [`HardState`],
//!   [`Membership`], [`Snapshot`], [`ConfChange`] and their components. It supports both self-describing
//!   formats, such as JSON, and others, such as postcard. [`Status`] implements only `Serialize`.
//!
//! Both features apply the same validation when decoding. For example, they reject non-contiguous entries.
//!
//! # Out of scope
//!
//! The core has no threads, clocks, sockets, files or locks; those belong to the runtime. All randomness
//! derives from the seed. The application provides the state machine. Without the default `std` feature, the
//! crate is `no_std`.
//!
//! Byzantine faults are out of scope. A message that no correct node would send is rejected ([`StepError`]),
//! but a peer that lies consistently can break consensus.
//!
//! Paths that start with `docs` refer to [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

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

/// Returns a logger that discards all records, for use with a [`RawNode`].
pub fn discard_logger() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

/// Runs the README example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Internals for tests and the simulator. May change in any release.
#[doc(hidden)]
pub mod internals {
    pub use crate::{config::ConfigOverrides, tracer::*};
}
