//! How long the cluster has to recover after the last fault.
//!
//! This is the time that a correct cluster may need if nothing fails any more, but all random choices are bad ones. The
//! simulation ends as soon as the cluster has recovered, so a generous limit costs nothing.

use std::time::Duration;

use crate::plan::Plan;

/// How many elections may be necessary until one succeeds. Votes are split, and a lost message counts like a refusal.
const ELECTIONS: u32 = 10;
/// How many commits, one after another, a client or a change of membership needs. This includes lost messages.
const COMMITS: u32 = 20;
/// How many changes of membership may be left to do: one that was begun, and the replacement of two nodes whose disks
/// were swapped.
const CHANGES: u32 = 3;
/// The time until stopped nodes are started again, and the operators have looked at the cluster.
const STARTS: Duration = Duration::from_secs(5);

/// Returns the time in which the cluster of a plan has to recover.
pub(super) fn time(plan: &Plan) -> Duration {
    let (nodes, ticks) = (&plan.nodes, |count: u32| plan.nodes.tick * count);
    // Each election timeout is random, and may be twice the minimum.
    let elections = nodes.election_timeout() * 2 * ELECTIONS;
    // If a write was begun while its disk was slow, it takes as long as was decided then.
    let slow_write = nodes.election_timeout() * 2;
    // A lost message is sent again with the second heartbeat after it.
    let commit = round_trip(plan) + ticks(nodes.heartbeat_ticks * 2) + plan.machines.copying;
    // A lost snapshot is sent again after the leader has waited for its answer.
    let snapshots = ticks(nodes.snapshot_ticks) * 2;
    // A change of membership may wait for one that a lost leader has begun.
    let changes = (ticks(nodes.unknown_after_ticks) * 2 + catching_up(plan) + commit * COMMITS) * CHANGES;
    let waiting = ticks(nodes.read_timeout_ticks.max(nodes.leader_timeout_ticks));
    let clients = plan.clients.timeout + plan.clients.pause * 2 + waiting;
    STARTS + slow_write + elections + commit * COMMITS + snapshots + catching_up(plan) + changes + clients * 2
}

/// Returns the time for a message and its answer, with two writes and two batches.
fn round_trip(plan: &Plan) -> Duration {
    (plan.network.delay_max + plan.disks.sync_max + plan.machines.applying) * 2
}

/// Returns how long it takes to send a snapshot.
fn snapshot_transit_time(plan: &Plan) -> Duration {
    plan.network.transit_time(plan.machines.snapshot_bytes)
}

/// Returns how long a node takes to receive the whole log, if every message has one entry. Before that, it may receive
/// a snapshot, and another one before that which has become useless.
fn catching_up(plan: &Plan) -> Duration {
    let way = plan.network.delay_min.max(Duration::from_micros(100)) * 2;
    let clients = u128::try_from(plan.clients.count).unwrap_or(u128::MAX);
    let possible = clients * (plan.fault_phase.as_micros() / way.as_micros());
    let entries = u32::try_from(possible.min(u128::from(plan.clients.requests))).unwrap_or(u32::MAX);
    let window = u32::try_from(plan.nodes.max_inflight_messages).unwrap_or(u32::MAX).max(1);
    snapshot_transit_time(plan) * 2 + round_trip(plan) * (1 + entries / window)
}
