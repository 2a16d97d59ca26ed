//! Draws the configuration of the nodes, with every setting that a user has, and the limits that only tests change.

use quorate::runtime::ApplyOn;
use std::time::Duration;

use crate::{
    plan::{NodeSettings, Profile},
    random::Random,
};

/// How many of a thousand clusters use only default settings.
const DEFAULT_SETTINGS: u32 = 100;
/// How many of a thousand clusters send heartbeats as rarely as possible.
const RARE_HEARTBEATS: u32 = 250;

/// Draws the settings. Each of them has its default value for some seeds, and for others a value so small that its
/// limit is reached.
///
/// Every field is named here, so that this does not compile if a new setting is not drawn.
pub(super) fn draw(profile: Profile, random: &mut Random, voters: u64) -> NodeSettings {
    let usual = NodeSettings::default();
    if random.per_mille(DEFAULT_SETTINGS) {
        return usual;
    }
    let (election_ticks, heartbeat_ticks) = draw_ticks(random);
    // These are measured in election timeouts.
    let long = |random: &mut Random, usual: u32| one_of(random, &[2 * election_ticks, usual, 200]);
    let mut nodes = NodeSettings {
        election_ticks,
        heartbeat_ticks,
        pre_vote: random.per_mille(700),
        check_quorum: random.per_mille(800),
        lease_reads: usual.lease_reads,
        forward_proposals: random.per_mille(700),
        max_message_bytes: one_of(random, &[200, 1_000, 4_000, usual.max_message_bytes]),
        max_inflight_messages: one_of(random, &[1, 2, 8, 64, usual.max_inflight_messages]),
        max_inflight_bytes: one_of(random, &[500, 8_000, usual.max_inflight_bytes, usual.max_inflight_bytes]),
        max_uncommitted_bytes: one_of(random, &[500, 4_000, usual.max_uncommitted_bytes]),
        max_pending_reads: one_of(random, &[20, 200, usual.max_pending_reads]),
        // The limit must be large enough for the commands of any workload.
        max_entry_bytes: one_of(random, &[1 << 20, usual.max_entry_bytes]),
        max_committed_bytes_per_ready: one_of(random, &[100, 1_000, usual.max_committed_bytes_per_ready]),
        max_applying_bytes: one_of(random, &[200, 2_000, usual.max_applying_bytes]),
        max_log_bytes_in_memory: one_of(random, &[0, 1_000, usual.max_log_bytes_in_memory]),
        snapshot_ticks: one_of(random, &[20, 60, usual.snapshot_ticks]),
        write_stall_ticks: one_of(random, &[election_ticks, usual.write_stall_ticks, 200]),
        tick: Duration::from_millis(one_of(random, &[20, 50, 50, 100])),
        max_pending_requests: one_of(random, &[10, 100, usual.max_pending_requests]),
        max_pending_messages: one_of(random, &[50, 500, usual.max_pending_messages]),
        max_messages_per_turn: one_of(random, &[1, 10, usual.max_messages_per_turn]),
        max_requests_per_turn: one_of(random, &[1, 10, usual.max_requests_per_turn]),
        leader_timeout_ticks: one_of(random, &[usual.leader_timeout_ticks, 2 * election_ticks]),
        unknown_after_ticks: long(random, usual.unknown_after_ticks),
        read_timeout_ticks: long(random, usual.read_timeout_ticks),
        stop_transfer_ticks: one_of(random, &[0, 2 * election_ticks, usual.stop_transfer_ticks]),
        apply_on: if random.per_mille(400) { ApplyOn::Worker } else { ApplyOn::OwnThread },
        stop_timeout: one_of(random, &[Duration::from_secs(1), usual.stop_timeout]),
        catch_up_rounds: one_of(random, &[2, 4, usual.catch_up_rounds]),
        catch_up_ticks: one_of(random, &[1_000, usual.catch_up_ticks]),
        compact_after_bytes: one_of(random, &[2_000, 10_000, 50_000]),
        snapshot_expansion_factor: [usual.snapshot_expansion_factor, 0, 1][election_ticks as usize % 3],
        keep_entries: one_of(random, &[0, 5, 100, usual.keep_entries]),
        catch_up_log_bytes: one_of(random, &[2_000, 50_000, usual.catch_up_log_bytes]),
        sync_state_after: [Duration::from_millis(200), usual.sync_state_after, Duration::from_secs(30)]
            [election_ticks as usize % 3],
        epoch: one_of(random, &[usual.epoch, 3]),
        priorities: draw_priorities(random, voters),
        empty_appends: one_of(random, &[0, 0, 100, 500]),
        segment_bytes: one_of(random, &[usual.segment_bytes, usual.segment_bytes, 64 << 10]),
        incarnations: random.per_mille(700),
    };
    adjust(&mut nodes, profile, random);
    nodes
}

fn one_of<T: Copy>(random: &mut Random, values: &[T]) -> T {
    values[random.index(values.len())]
}

/// Draws the length of election timeouts and heartbeat intervals.
fn draw_ticks(random: &mut Random) -> (u32, u32) {
    let mut below = |count: u32| u32::try_from(random.below(u64::from(count))).unwrap_or_default();
    let election_ticks = 5 + below(16);
    let is_rare = below(1000) < RARE_HEARTBEATS;
    let most = if is_rare { election_ticks - 1 } else { election_ticks / 4 };
    (election_ticks, 1 + below(most))
}

fn draw_priorities(random: &mut Random, voters: u64) -> Vec<i64> {
    let voters = if random.per_mille(200) { voters } else { 0 };
    (0..voters).map(|_| random.below(3).cast_signed()).collect()
}

/// Changes the settings that a profile tests.
fn adjust(nodes: &mut NodeSettings, profile: Profile, random: &mut Random) {
    if profile == Profile::Leases || (profile == Profile::Everything && random.per_mille(400)) {
        (nodes.lease_reads, nodes.check_quorum) = (true, true);
        // With more ticks, the rates of clocks may differ more.
        nodes.election_ticks = 20 + u32::try_from(random.below(21)).unwrap_or_default();
        nodes.tick = Duration::from_millis(10 + random.below(16));
    }
    if profile == Profile::Snapshots {
        nodes.compact_after_bytes = one_of(random, &[200, 1_000, 4_000]);
        nodes.keep_entries = random.below(4);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::{Map, Value};

    use super::*;

    /// Returns the settings by their names.
    fn named(nodes: &NodeSettings) -> Map<String, Value> {
        let Ok(Value::Object(settings)) = serde_json::to_value(nodes) else { panic!("they have names") };
        settings
    }

    fn drawn(profile: Profile) -> impl Iterator<Item = NodeSettings> {
        (1..=300).map(move |seed| profile.draw(seed, None).nodes)
    }

    #[test]
    fn every_setting_is_drawn_and_its_default_is_one_draw_among_others() {
        let mut seen: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for nodes in drawn(Profile::Everything) {
            for (name, value) in named(&nodes) {
                seen.entry(name).or_default().insert(value.to_string());
            }
        }
        for (name, usual) in named(&NodeSettings::default()) {
            let values = &seen[&name];
            assert!(values.len() > 1, "{name} is {usual} in every plan: draw it in drawing/nodes.rs");
            assert!(values.contains(&usual.to_string()), "{name} is never {usual}, which it is by default");
        }
    }

    #[test]
    fn some_clusters_have_the_settings_of_a_user_who_sets_nothing() {
        for profile in Profile::ALL {
            let untouched = drawn(*profile).filter(|nodes| *nodes == NodeSettings::default()).count();
            assert!((10..60).contains(&untouched), "{untouched} of 300 in {profile}");
        }
    }

    #[test]
    fn heartbeats_come_in_every_tick_and_hardly_more_often_than_they_must() {
        let spare = |nodes: NodeSettings| nodes.election_ticks - nodes.heartbeat_ticks;
        assert!(drawn(Profile::Mixed).any(|nodes| nodes.heartbeat_ticks == 1));
        assert!(drawn(Profile::Mixed).map(spare).any(|spare| spare == 1));
    }
}
