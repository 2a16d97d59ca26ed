//! Generates the node configuration: all user-facing settings, plus limits that only tests change.

use std::time::Duration;

use crate::{Random, plan::NodeSettings};

/// The probability, in thousandths, that a cluster keeps the default settings. Lease reads and the compaction
/// threshold vary regardless.
const UNCHANGED: u32 = 300;

/// The probability, in thousandths, that a given setting is changed in a cluster that does not keep the
/// defaults.
const CHANGED: u32 = 300;

/// Pairs of tick interval in milliseconds and election timeout in ticks. Each timeout is long enough for
/// every generated network.
const TIMEOUTS: [(u64, u32); 4] = [(20, 30), (25, 20), (50, 14), (100, 6)];

/// Generates the node settings. Each setting has its own random stream, so that all combinations occur.
///
/// Every field is listed explicitly, so a new setting causes a compile error until it is generated here.
pub(super) fn draw(seed: u64, voters: u64, random: &mut Random) -> NodeSettings {
    let defaults = NodeSettings::default();
    let usual = NodeSettings {
        lease_reads: Random::new(seed, "leases").per_mille(150),
        compact_after_bytes: [2_000, 10_000, defaults.compact_after_bytes][random.index(3)],
        ..defaults
    };
    if Random::new(seed, "settings").per_mille(UNCHANGED) {
        return usual;
    }
    let (tick_millis, election_ticks) = either(seed, "timeouts", (50, usual.election_ticks), &TIMEOUTS);
    let tick = Duration::from_millis(tick_millis);
    let mut random = Random::new(seed, "ranks");
    let priorities = (0..voters).map(|_| random.below(3).cast_signed()).collect();
    // Each setting before the `;` lists the alternatives to its usual value. The fields after it are used as
    // is.
    macro_rules! settings {
        ($($name:ident: $values:expr,)* ; $($rest:tt)*) => {
            NodeSettings { $($name: either(seed, stringify!($name), usual.$name, &$values),)* $($rest)* }
        };
    }
    settings! {
        heartbeat_ticks: [2, election_ticks / 3],
        pre_vote: [false],
        check_quorum: [usual.lease_reads],
        forward_proposals: [false],
        max_message_bytes: [200, 1_000, 4_000],
        max_inflight_messages: [1, 2, 8, 64],
        max_inflight_bytes: [500, 8_000],
        max_uncommitted_bytes: [500, 4_000],
        max_entry_bytes: [1 << 20],
        max_applying_bytes: [200, 2_000],
        max_log_bytes_in_memory: [0, 1_000],
        max_pending_requests: [100, 1_000],
        request_timeout: [Some(tick * election_ticks * 2), Some(Duration::from_secs(10))],
        stop_transfer_ticks: [0, 2 * election_ticks],
        catch_up_log_bytes: [2_000, 50_000],
        epoch: [3],
        max_pending_reads: [20, 200],
        max_committed_bytes_per_ready: [100, 1_000],
        snapshot_ticks: [3 * election_ticks],
        write_stall_ticks: [election_ticks, 200],
        max_pending_messages: [50, 500],
        max_events_per_iteration: [1, 10],
        // Shutdown may wait for two commands, which can take four seconds each under `Action::LoseJoiner`.
        stop_timeout: [Duration::from_secs(9)],
        snapshot_expansion_factor: [0, 1],
        sync_state_after: [Duration::from_millis(200), Duration::from_secs(30)],
        priorities: [priorities],
        segment_bytes: [64 << 10],
        ;
        tick,
        election_ticks,
        lease_reads: usual.lease_reads,
        compact_after_bytes: usual.compact_after_bytes,
    }
}

/// Returns the settings for the [catch-up scenario](crate::plan::Action::CatchUp). The small limits make the
/// leader take snapshots during the catch-up, and read the follower's missing entries from disk.
pub fn for_catching_up() -> NodeSettings {
    NodeSettings { compact_after_bytes: 2_000, max_log_bytes_in_memory: 1_000, ..NodeSettings::default() }
}

/// Returns the settings for [slow disks](crate::plan::Action::SlowDisks): the election settings from `drawn`,
/// with the default timeouts and limits. Creating a segment or compacting takes several fsyncs, so the
/// simulator's usual tiny logs would multiply the latency of almost every write.
pub(super) fn for_slow_disks(drawn: &NodeSettings) -> NodeSettings {
    NodeSettings {
        pre_vote: drawn.pre_vote,
        check_quorum: drawn.check_quorum,
        lease_reads: drawn.lease_reads,
        priorities: drawn.priorities.clone(),
        segment_bytes: 1 << 20,
        ..NodeSettings::default()
    }
}

/// Returns one of `others` with probability [`CHANGED`], and `usual` otherwise. `name` selects the random
/// stream.
fn either<T: Clone>(seed: u64, name: &str, usual: T, others: &[T]) -> T {
    let mut random = Random::new(seed, name);
    let Some(other) = random.pick(others) else { return usual };
    if random.per_mille(CHANGED) { other.clone() } else { usual }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, to_value};

    use crate::plan::{NodeSettings, Profile};

    #[test]
    fn every_setting_is_drawn_with_default_and_other_values() {
        let drawn: Vec<_> =
            (1..=100).map(|seed| to_value(Profile::Clients.draw(seed, None).nodes).unwrap()).collect();
        let Ok(Value::Object(defaults)) = to_value(NodeSettings::default()) else {
            panic!("settings must serialize to a JSON object")
        };
        for (name, usual) in defaults {
            assert!(drawn.iter().any(|nodes| nodes[&name] != usual), "{name} is {usual} in every plan");
            assert!(drawn.iter().any(|nodes| nodes[&name] == usual), "{name} never has its default");
        }
    }
}
