//! Checks that the cluster makes progress during a single long-lasting fault.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use quorate::{
    client::CallError,
    node::{RejectionReason, UnknownReason},
};

use super::slowness::store;
use crate::{
    os,
    plan::{Congestion, Direction, Fault, NetworkConditions, PowerLoss, Target, for_catching_up},
    servers::{
        Step,
        api::{Request, session_limits},
        clients::Caller,
        cluster::ServerCluster,
        injector::UNTIL_ENDED,
        ledger::Command,
        load::Blob,
        names, require, workload,
    },
};

/// The size of the replicated state. Its snapshot takes ten seconds to transfer over a slow link.
const STATE_BYTES: usize = 500_000;

/// The command size and the write interval of a background writer. Together they use about half of a slow
/// link's bandwidth.
const COMMAND_BYTES: usize = 600;
const WRITE_PAUSE: Duration = Duration::from_millis(25);

/// The backoff before a rejected command is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// How many entries a follower may lag behind and still count as caught up. This allows for entries in
/// flight.
const LAG_MAX: u64 = 5;

/// The size of each command on a congested link. With the initial window, sending one takes four round trips.
const CONGESTED_COMMAND_BYTES: usize = 250_000;

/// The pause between commands on a congested link. It leaves spare bandwidth, but is too short for the link
/// to count as idle.
const CONGESTED_PAUSE: Duration = Duration::from_millis(200);

/// The time that the leader gets to adapt to a congested link.
const ADAPTATION_TIME: Duration = Duration::from_secs(6);

/// How long throughput is measured after [`ADAPTATION_TIME`].
const MEASURING_TIME: Duration = Duration::from_secs(10);

/// Injects a lasting fault on one machine, and checks that the other servers keep applying commands.
pub(super) fn sustain_fault(cluster: &mut ServerCluster, target: Target, fault: Fault) -> Step {
    let nodes = &cluster.context.plan.nodes;
    let is_one_way = matches!(fault, Fault::Isolate(Direction::Inbound));
    // A server that can send but not receive blocks progress without check-quorum (thesis §6.2) and pre-vote
    // (thesis §9.6).
    require(!is_one_way || (nodes.pre_vote && nodes.check_quorum), "it needs pre-vote and check-quorum")?;
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster has too few servers")?;
    let at = cluster.hosts.resolve(0, target)?;
    cluster.hosts.add_fault(at, fault, UNTIL_ENDED);
    cluster.hosts.disturb();
    // These commands use up any preallocated space that remains on a full disk.
    let program = cluster.clients.start_one_shot(0, cluster.hosts.members_except(at), |caller| {
        for _ in 0..10 {
            until_accepted(caller, || pad(caller, 4_000))?;
        }
        until_accepted(caller, || caller.append())
    });
    cluster.await_one_shot(program, &format!("a client during {fault:?} on {}", names::server(at)))?;
    cluster.hosts.end_network_faults();
    Ok(())
}

/// Slows down the disks and crashes the leader. Checks that a client is served before the disks recover.
pub(super) fn fail_over_on_slow_disks(
    cluster: &mut ServerCluster,
    fsync: Duration,
    has_fast_disk: bool,
) -> Step {
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster has too few servers")?;
    let leader = cluster.hosts.resolve(0, Target::Leader)?;
    let fast = if has_fast_disk { Some(cluster.hosts.resolve(0, Target::Follower)?) } else { None };
    for at in cluster.hosts.wanted() {
        if Some(at) != fast {
            cluster.hosts.add_fault(at, Fault::SlowDisk(fsync), UNTIL_ENDED);
        }
    }
    // Followers notice a killed process at once, and a power failure only after an election timeout.
    let power = if cluster.random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
    cluster.hosts.keep_down(leader, power);
    let addresses = cluster.hosts.members_except(leader);
    let program =
        cluster.clients.start_one_shot(0, addresses, |caller| until_accepted(caller, || caller.append()));
    cluster.await_one_shot(program, &format!("a client with fsyncs of {fsync:?}"))?;
    cluster.hosts.end_network_faults();
    cluster.hosts[leader].start_at = Some(cluster.now());
    Ok(())
}

/// Keeps a follower down until it needs a large snapshot, then checks that it catches up over a slow link
/// while a client writes.
pub(super) fn catch_up(cluster: &mut ServerCluster) -> Step {
    let plan = &cluster.context.plan;
    require(!workload::exists(), "user workloads do not support it")?;
    require(plan.nodes == for_catching_up() && !plan.on_disk, "it is not guaranteed with these settings")?;
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster has too few servers")?;
    let at = cluster.hosts.resolve(0, Target::Follower)?;
    cluster.hosts.keep_down(at, PowerLoss::None);
    // Force a snapshot transfer: the leader keeps at most twice its snapshot size in entries for a follower.
    for _ in 0..4 {
        store(cluster, STATE_BYTES)?;
    }
    // Larger commands in a second group scatter the main group's entries across many log segments.
    let other = cluster.context.wanted_groups().into_iter().find(|group| *group > 0);
    // Each load is a group and a command size.
    let mut loads = vec![(0, 0)];
    if let Some(group) = other {
        loads.push((group, COMMAND_BYTES));
    }
    let start_writer = |(group, bytes)| {
        cluster.clients.start_one_shot(group, cluster.hosts.members_except(at), move |caller| {
            loop {
                pad(caller, bytes)?;
                os::sleep(WRITE_PAUSE);
            }
        })
    };
    let writers: Vec<_> = loads.into_iter().map(start_writer).collect();
    cluster.hosts.add_fault(at, Fault::SlowLinks, UNTIL_ENDED);
    cluster.hosts[at].start_at = Some(cluster.now());
    cluster.run_for(Duration::from_secs(3))?;
    cluster.expect(|cluster| {
        let lag = cluster.context.lock().checker.lag(at);
        lag.is_none_or(|lag| lag > LAG_MAX)
            .then(|| format!("{} is {lag:?} entries behind on a slow link", names::server(at)))
    })?;
    for writer in writers {
        writer.kill();
    }
    cluster.hosts.end_network_faults();
    store(cluster, 0)?;
    Ok(())
}

/// Delays the packets of the leader while a client writes, and checks that the client keeps its throughput.
pub(super) fn congest(cluster: &mut ServerCluster, congestion: Congestion) -> Step {
    let plan = &cluster.context.plan;
    require(!workload::exists(), "user workloads do not support it")?;
    require(plan.nodes == for_catching_up() && !plan.on_disk, "it is not guaranteed with these settings")?;
    cluster.heal()?;
    let leader = cluster.hosts.resolve(0, Target::Leader)?;
    cluster.hosts.add_fault(leader, Fault::DegradeNetwork(NetworkConditions::fair()), UNTIL_ENDED);
    let commands = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&commands);
    let writer = cluster.clients.start_one_shot(0, cluster.hosts.contact_addresses(), move |caller| {
        loop {
            pad(caller, CONGESTED_COMMAND_BYTES)?;
            counter.fetch_add(1, Ordering::Relaxed);
            os::sleep(CONGESTED_PAUSE);
        }
    });
    cluster.run_for(Duration::from_secs(1))?;
    cluster.hosts.add_fault(leader, Fault::Congestion(congestion), UNTIL_ENDED);
    cluster.run_for(ADAPTATION_TIME)?;
    commands.store(0, Ordering::Relaxed);
    cluster.run_for(MEASURING_TIME)?;
    writer.kill();
    cluster.hosts.end_network_faults();
    let time_each = MEASURING_TIME / commands.load(Ordering::Relaxed).max(1);
    // For each command, allow two round trips plus the client's pause. Allow the same amount again for
    // transmission and disk writes.
    if time_each > 2 * (congestion.latency + congestion.foreign_queue + CONGESTED_PAUSE) {
        let what = format!("the client completed only one command every {time_each:?} with {congestion:?}");
        return Err(cluster.context.violate(0, "throughput on a congested link", what));
    }
    Ok(())
}

/// Retries a command for as long as it is rejected because the leader's disk is full, that is, until another
/// leader takes over.
fn until_accepted<T>(caller: &Caller, send: impl Fn() -> Result<T, CallError>) -> Result<T, CallError> {
    loop {
        match send() {
            Err(CallError::Rejected(rejection)) if rejection.reason == RejectionReason::StorageFull => {
                os::sleep(PAUSE);
            }
            // While the command was pending, a burst from another client may have evicted this client's
            // session.
            Err(CallError::Unknown(UnknownReason::Undecided))
                if session_limits(&caller.context.plan).is_some() => {}
            result => return result,
        }
    }
}

fn pad(caller: &Caller, bytes: usize) -> Result<(), CallError> {
    caller.send(Request::Call(Command::Padded(caller.next_number(), Blob::new(bytes)))).map(drop)
}
