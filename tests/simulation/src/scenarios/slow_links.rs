//! Checks that a follower catches up, and that a client keeps its throughput, on slow or congested links.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use quorate_simulator::{
    cluster::ServerCluster,
    context::{Step, names, require},
    os,
    plan::{Congestion, Fault, NetworkConditions, PowerLoss, Target, for_catching_up},
    scenarios::{endurance::pad, slowness::store},
    servers::injector::UNTIL_ENDED,
};

/// The size of the replicated state. Its snapshot takes ten seconds to transfer over a slow link.
const STATE_BYTES: usize = 500_000;

/// The command size and the write interval of a background writer. Together they use about half of a slow
/// link's bandwidth.
const COMMAND_BYTES: usize = 600;
const WRITE_PAUSE: Duration = Duration::from_millis(25);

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

/// Keeps a follower down until it needs a large snapshot, then checks that it catches up over a slow link
/// while a client writes.
pub(super) fn catch_up(cluster: &mut ServerCluster) -> Step {
    let plan = &cluster.context.plan;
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
    cluster.hosts.end_faults();
    store(cluster, 0)?;
    Ok(())
}

/// Delays the packets of the leader while a client writes, and checks that the client keeps its throughput.
pub(super) fn congest(cluster: &mut ServerCluster, congestion: Congestion) -> Step {
    let plan = &cluster.context.plan;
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
    cluster.hosts.end_faults();
    let time_each = MEASURING_TIME / commands.load(Ordering::Relaxed).max(1);
    // For each command, allow two round trips plus the client's pause. Allow the same amount again for
    // transmission and disk writes.
    if time_each > 2 * (congestion.latency + congestion.foreign_queue + CONGESTED_PAUSE) {
        let what = format!("the client completed only one command every {time_each:?} with {congestion:?}");
        return Err(cluster.context.violate(0, "throughput on a congested link", what));
    }
    Ok(())
}
