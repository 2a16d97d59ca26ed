//! Tests standalone nodes and their threads on an in-memory network.

mod administration;
mod errors;
mod forwards;
mod host;
mod imports;
mod initial_state;
mod inline;
mod leadership;
mod lossy_network;
mod message_sizes;
mod on_disk;
mod pipeline;
mod proposals;
mod queries;
mod relay;
mod shutdown;
mod slow_parts;
mod snapshots;
mod stalled_members;
mod storage_errors;
mod tickets;
mod typed;
mod wakeups;
mod wrappers;

use std::time::Duration;

use quorate_consensus::{LogIndex, MemStorage, NodeId, StateRole};
use quorate_node::{
    Node, Options, Outcome, RejectionReason, StopReason, UnknownReason, transport::MemNetwork,
};
use test_support::{nodes::*, *};

/// The expected duration of an action that waits for no timer, allowing for a few polls by `eventually`.
const AT_ONCE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(12);

fn rejection_reason<T>(outcome: &Outcome<T>) -> Option<RejectionReason> {
    let Outcome::Rejected(rejection) = outcome else { return None };
    Some(rejection.reason)
}
