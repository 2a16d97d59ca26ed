//! Generates plans for the [`Heavy`](Profile::Heavy) profile.

use std::time::Duration;

use quorate::log::DiskOptions;

use super::around;
use crate::{
    Random,
    plan::{
        ClientBehavior, ClientProgram, ClientRoute, ClientSettings, DiskSettings, Fault, GroupSettings, Load,
        NetworkConditions, NodeSettings, Plan, Planned, Profile, SlowPart, Target,
    },
};

/// Per-command overhead in bytes.
const COMMAND_OVERHEAD: usize = 200;

pub(super) fn draw(seed: u64, voters: u64) -> Plan {
    let random = &mut Random::new(seed, "heavy");
    // `scale` divides all byte limits, and `mebibytes` is how much data the clients send. Few plans use the
    // full limits, because reaching them takes a long time.
    let (scale, mebibytes) = match random.below(16) {
        0 => (1, 160),
        1 => (8, 40),
        2..8 => (256, 16),
        _ => (1024, 4),
    };
    let nodes = scaled_defaults(scale);
    let shift = if scale <= 8 { random.below(4) } else { 0 };
    let command_bytes = (nodes.max_entry_bytes >> shift) - COMMAND_OVERHEAD;
    let requests = (mebibytes << 20) / command_bytes as u64;
    let bandwidth = [10, 10, 100, 1_000][random.index(4)] * 1_000_000 / 8;
    let delay = Duration::from_micros([200, 5_000, 50_000][random.index(3)]);
    let fault_phase = Duration::from_secs(30 + (mebibytes << 20) / bandwidth);
    let interval = Duration::from_millis(fault_phase.as_secs() * 1_000 / requests);
    let (slow_part, slow_time) = match random.below(5) {
        0 => (SlowPart::Read, random.duration(Duration::from_millis(20), Duration::from_millis(200))),
        1 => (SlowPart::Sync, random.duration(Duration::from_millis(10), Duration::from_millis(100))),
        2 => (SlowPart::Apply, random.duration(interval, 6 * interval).min(Duration::from_secs(2))),
        3 => (SlowPart::Stall, random.duration(Duration::from_secs(10), Duration::from_secs(30))),
        _ => (SlowPart::Restore, around(random, Duration::from_secs(2))),
    };
    let on_disk = random.per_mille(250);
    let keys = if on_disk { 0 } else { [1, 1, requests / 16, requests / 2][random.index(4)] };
    let named = [0, 0, 1, 5][random.index(4)];
    let count = 1 + named + random.index(4);
    let route = if random.per_mille(300) { ClientRoute::Local } else { ClientRoute::AllAddresses };
    Plan {
        seed,
        profile: Profile::Heavy.name().to_owned(),
        voters,
        spares: 0,
        processors: super::draw_processors(seed),
        nodes,
        network: NetworkConditions {
            delay_min: delay * 9 / 10,
            delay_max: delay,
            bandwidth: Some(bandwidth),
            ..NetworkConditions::fair()
        },
        disks: DiskSettings { sync_min: Duration::from_micros(200), sync_max: Duration::from_millis(2) },
        on_disk,
        clients: ClientSettings {
            count,
            pause: interval * u32::try_from(count).unwrap_or(1),
            timeout: Duration::from_secs(10),
            lost: 0,
            requests,
            expect_restores: false,
            extreme_arguments: false,
            tasks: None,
        },
        client_programs: vec![ClientProgram { behavior: ClientBehavior::Steady, route }],
        fault_phase,
        liveness_phase: 10 * fault_phase,
        bare_nodes: false,
        load: Some(Load { command_bytes, keys, slow_part, slow_time }),
        keeps_guard: false,
        secrets: false,
        watch_loop: false,
        restarts_together: false,
        groups: vec![GroupSettings { voters: Vec::new(), keeps_guard: false, is_needed: false }; named],
        actions: draw_restarts(fault_phase, random),
    }
}

/// Returns the default settings with all byte limits divided by `scale`.
fn scaled_defaults(scale: usize) -> NodeSettings {
    let defaults = NodeSettings::default();
    NodeSettings {
        max_message_bytes: defaults.max_message_bytes / scale,
        max_inflight_bytes: defaults.max_inflight_bytes / scale,
        max_uncommitted_bytes: defaults.max_uncommitted_bytes / scale,
        max_entry_bytes: defaults.max_entry_bytes / scale,
        max_applying_bytes: defaults.max_applying_bytes / scale,
        max_log_bytes_in_memory: defaults.max_log_bytes_in_memory / scale,
        max_committed_bytes_per_ready: defaults.max_committed_bytes_per_ready / scale,
        compact_after_bytes: defaults.compact_after_bytes / scale,
        catch_up_log_bytes: defaults.catch_up_log_bytes / scale as u64,
        segment_bytes: DiskOptions::default().segment_bytes / scale as u64,
        ..defaults
    }
}

/// Generates graceful restarts that do not overlap: either a few with long downtimes, or many with short
/// ones.
fn draw_restarts(fault_phase: Duration, random: &mut Random) -> Vec<Planned> {
    let longest = fault_phase / [1, 1, 3, 3, 10, 60][random.index(6)];
    let is_always_first = random.per_mille(400);
    let mut restarts = Vec::new();
    let mut at = random.duration(Duration::ZERO, longest);
    while at < fault_phase {
        let target = [Target::Leader, Target::Follower][random.index(2)];
        let target = if is_always_first { Target::Machine(1) } else { target };
        let lasts = random.duration(Duration::ZERO, longest);
        restarts.push(Planned::new(at, Fault::Stop.on(target, lasts)));
        at += lasts + random.duration(longest / 2, 2 * longest);
    }
    restarts
}
