//! Tests the [`Group`](quorate::Group) handle and remote clients.

mod ambiguous_cluster;
mod api;
mod calls;
mod cluster_ids;
mod connections;
mod costly;
mod entries;
mod failover;
mod fairness;
mod liveness;
mod local_group;
mod order;
mod ordered_handles;
mod overload;
mod partitioned_watches;
mod proxies;
mod raw;
mod reads;
mod sessions;
mod thread_limit;
mod throughput;
mod types;
mod waiting;
mod watched_answers;

use std::{ops::Range, time::Duration};

use quorate::{Client, Group, LocalGroup, Server, ServerBuilder, client::CallError, node::RejectionReason};

use crate::support::*;

const MIB: usize = 1 << 20;

/// The address in tests with only one server.
const ADDRESS: &str = "127.0.0.1:7000";

fn single_server() -> Server<Words> {
    server(ADDRESS).start(Words::default()).unwrap()
}

/// Returns the builder of a server that has no secret, so that a test can speak its protocol.
fn insecure_server(address: &str) -> ServerBuilder<Words> {
    server(address).insecure().configure(|config| config.tcp.secret = None)
}

/// Runs `action`, and checks how many milliseconds it takes.
#[track_caller]
fn takes_ms<T>(millis: Range<u128>, action: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = action();
    let took = start.elapsed();
    assert!(millis.contains(&took.as_millis()), "it took {took:?}, and not {millis:?} ms");
    result
}

fn rejection_reason(error: &CallError) -> Option<RejectionReason> {
    if let CallError::Rejected(rejection) = error { Some(rejection.reason) } else { None }
}
