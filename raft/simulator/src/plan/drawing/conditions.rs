//! Draws the conditions of network, disks, state machines and clients.

use std::time::Duration;

use super::nodes;
use crate::{
    plan::{ClientSettings, DiskSettings, MachineSettings, NetworkConditions, NodeSettings, Plan, Profile},
    random::Random,
};

/// How many of a thousand clusters have links with a limited bandwidth.
const NARROW_LINKS: u32 = 200;
/// How many of a thousand clusters have state machines that block a node for a long time whenever it takes a snapshot.
const SLOW_COPIES: u32 = 150;
/// How many of a thousand clusters have clients that never stop reading.
const STEADY_READS: u32 = 250;

/// Draws everything except the actions.
pub(super) fn draw(profile: Profile, seed: u64, random: &mut Random, voters: u64) -> Plan {
    let mut nodes = nodes::draw(profile, random, voters);
    // The default settings are not made for nodes on different continents.
    let is_default = nodes == NodeSettings::default();
    let mut network = draw_network(random, if is_default { 5 } else { 8 });
    let disks = draw_disks(random, if is_default { 3 } else { 4 });
    let mut machines = draw_machines(&nodes, &mut network, random);
    machines.durable = draw_durable(seed);
    let mut clients = draw_clients(profile, random);
    raise_timeouts(&mut nodes, &mut clients, network.delay_max * 2 + disks.sync_max * 2);
    // Adding a node includes sending it a snapshot, so there must be enough time for that.
    let snapshot = network.transit_time(machines.snapshot_bytes);
    nodes.catch_up_ticks = nodes.catch_up_ticks.max(whole_ticks(&nodes, snapshot * 4));
    if !snapshot.is_zero() {
        // If the log is compacted before a snapshot has arrived, its receiver needs the next snapshot. While clients
        // are writing, this could go on for ever.
        nodes.catch_up_log_bytes = NodeSettings::default().catch_up_log_bytes;
    }
    let has_members = matches!(profile, Profile::Membership | Profile::Everything | Profile::Snapshots);
    let (learners, spares) = if has_members { (random.below(2), random.below(3)) } else { (0, 0) };
    Plan {
        servers: false,
        secrets: false,
        client_programs: Vec::new(),
        groups: Vec::new(),
        seed,
        profile: profile.name().to_owned(),
        voters,
        learners,
        spares,
        nodes,
        network,
        disks,
        machines,
        clock_rates: Vec::new(),
        clients,
        fault_phase: Duration::ZERO,
        liveness_phase: Duration::ZERO,
        actions: Vec::new(),
    }
}

/// Draws one of the first `kinds` networks. They go from a single rack to different continents.
fn draw_network(random: &mut Random, kinds: usize) -> NetworkConditions {
    let (delay_min, delay_max) =
        [(50, 500), (100, 2_000), (1_000, 10_000), (10_000, 40_000), (40_000, 100_000)]
            [[0, 1, 1, 1, 2, 2, 3, 4][random.index(kinds)]];
    let chances: [u32; 4] =
        std::array::from_fn(|_| if random.per_mille(300) { 1 << random.below(6) } else { 0 });
    let [lost, doubled, overtaken, corrupted] = chances;
    let (delay_min, delay_max) = (Duration::from_micros(delay_min), Duration::from_micros(delay_max));
    NetworkConditions {
        delay_min,
        delay_max,
        lost,
        doubled,
        overtaken,
        corrupted: corrupted / 8,
        bandwidth: None,
    }
}

/// Draws one of the first `kinds` disks. They go from one with a battery-backed cache to a rotating one.
fn draw_disks(random: &mut Random, kinds: usize) -> DiskSettings {
    let (least, most) = [(10, 100), (100, 1_000), (500, 5_000), (5_000, 30_000)][random.index(kinds)];
    DiskSettings { sync_min: Duration::from_micros(least), sync_max: Duration::from_micros(most) }
}

/// Draws the state machines. Most are small and fast. Some are so large that it takes a long time to begin a snapshot,
/// or to send it.
fn draw_machines(
    nodes: &NodeSettings,
    network: &mut NetworkConditions,
    random: &mut Random,
) -> MachineSettings {
    let mut machines = MachineSettings::default();
    if random.per_mille(NARROW_LINKS) {
        // The whole log can be sent in much less than an election timeout, so that heartbeats do not have to wait for
        // it.
        let bandwidth = 1_000_000 << random.below(4);
        network.bandwidth = Some(bandwidth);
        // From half a second to some minutes.
        machines.snapshot_bytes = (bandwidth / 2) << random.below(9);
    }
    if random.per_mille(SLOW_COPIES) {
        // If copying took more time than is left between snapshots, the cluster would do nothing else.
        let is_rare = nodes.compact_after_bytes >= 10_000;
        let least = if is_rare { Duration::from_millis(40) } else { Duration::from_millis(20) };
        // If a leader copies for longer than an election timeout, it is replaced, and its successor sends its own
        // snapshot. With a low bandwidth, no snapshot would ever arrive.
        let most = if network.bandwidth.is_some() {
            nodes.election_timeout() / 2
        } else {
            nodes.election_timeout() * 2
        };
        machines.copying = (least * (1 << random.below(6))).min(most);
    }
    machines
}

/// Chooses the nodes with durable state machines. Half of the clusters keep their states in memory, and a quarter on
/// disk. In the others, both kinds of nodes occur.
fn draw_durable(seed: u64) -> u64 {
    let mut random = Random::new(seed, "durable states");
    [0, 0, u64::MAX, random.number()][random.index(4)]
}

fn whole_ticks(nodes: &NodeSettings, time: Duration) -> u32 {
    u32::try_from(time.as_micros() / nodes.tick.as_micros()).unwrap_or(u32::MAX)
}

/// Makes the timeouts much longer than messages and disks take. This is a requirement of the library.
fn raise_timeouts(nodes: &mut NodeSettings, clients: &mut ClientSettings, exchange: Duration) {
    let ticks = |time: Duration| whole_ticks(nodes, time);
    let heartbeat_ticks = nodes.heartbeat_ticks.max(ticks(exchange / 4));
    let election_ticks = nodes.election_ticks.max(ticks(exchange * 4) + heartbeat_ticks + 1);
    (nodes.heartbeat_ticks, nodes.election_ticks) = (heartbeat_ticks, election_ticks);
    // A command or a read may be forwarded to the leader, wait for the batch before it, and then be sent to a majority.
    clients.timeout = clients.timeout.max(exchange * 4);
}

fn draw_clients(profile: Profile, random: &mut Random) -> ClientSettings {
    let is_impatient = matches!(profile, Profile::Sessions | Profile::Leases) || random.per_mille(200);
    let timeout = if is_impatient { (100, 1_000) } else { (1_000, 10_000) };
    let millis = Duration::from_millis;
    // A stale read by lease is only visible if another client writes at about the same time.
    let (least, pause) = if profile == Profile::Leases { (5, 60) } else { (1, 500) };
    ClientSettings {
        count: least + random.index(8),
        pause: random.duration(millis(20), millis(pause)),
        timeout: random.duration(millis(timeout.0), millis(timeout.1)),
        lost: if is_impatient { 100 } else { [0, 0, 10, 50][random.index(4)] },
        requests: if profile == Profile::Leases { 10_000 } else { 2_000 },
        steady_reads: random.per_mille(STEADY_READS),
        expect_restores: false,
        extreme_arguments: false,
    }
}
