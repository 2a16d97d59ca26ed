//! Bare nodes with their threads, on a network in memory.

mod administration;
mod errors;
mod forwards;
mod host;
mod imports;
mod leadership;
mod on_disk;
mod pipeline;
mod proposals;
mod queries;
mod shutdown;
mod slow_parts;
mod snapshots;
mod storage_errors;
mod tickets;
mod typed;
mod wakeups;

use std::time::Duration;

use quorate::{
    NodeId,
    consensus::{Config, LogIndex, MemStorage, StateRole},
    node::{Node, Options, Outcome, RejectionReason, StopReason, UnknownReason},
    transport::MemNetwork,
};

use crate::support::{nodes::*, *};

/// The time of something that waits for no timer. It allows for a few looks by `eventually`.
const AT_ONCE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(12);

fn rejection_reason<T>(outcome: &Outcome<T>) -> Option<RejectionReason> {
    let Outcome::Rejected(rejection) = outcome else { return None };
    Some(rejection.reason)
}
