//! Stored plans for situations that random seeds rarely produce.
//!
//! A plan produces its situation only as long as the thread schedule stays the same.

use std::time::Duration;

use crate::simulate;
use quorate_simulator::{
    Count,
    plan::{Action, AdminOp, Fault, Plan, Planned, Profile, Target, Via},
};

use super::replay;

fn check(plan: &Plan) {
    if let Some(violation) = simulate(plan.clone(), false).violation {
        panic!("{violation}\n  run it again: {}", replay(plan));
    }
}

/// Defines a test for each file in `plans`.
macro_rules! stored {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[test]
        fn $name() {
            check(&include_str!(concat!("../../../../plans/", stringify!($name), ".json")).parse().unwrap());
        }
    )*};
}

stored! {
    /// Commands keep waiting for room at the leader. A backup must be able to pause them.
    backup_pauses_commands_that_wait_for_room,
    /// A remote client pipelines more than `max_uncommitted_bytes`. No entry may be rejected as out of order.
    burst_exceeds_the_byte_limit,
    /// A caller blocks with an unsupported command beside a pipeline. It must not cost entries.
    burst_has_an_unsupported_command,
    /// A server proposes a batch in parts, and rejects a later part because of an unsupported command. The commands
    /// behind it must not cost entries.
    burst_is_rejected_in_part,
    /// A command times out on a frozen leader, which later forwards it. It must not take effect after the next read of
    /// its ordered handle.
    frozen_leader_forwards_a_command_after_a_read,
    /// Large commands cross a slow link in both directions, with a round-trip time of 170 ms. On about one
    /// schedule in eight, the two queues delay heartbeats enough to trigger an election.
    #[ignore = "known limitation: see \"Slow links\" in docs/guide/limits.md"]
    burst_delays_heartbeats,
    /// A server with a blocked state machine times out some reads and rejects the next ones as busy. The client must
    /// not mistake that for a recovery, and must try another server.
    busy_rejection_hides_a_blocked_state,
    /// All servers have corrupt entries and new addresses, and only one is given the new address list. Peer discovery
    /// must not wait for the repair.
    corrupt_server_misses_new_addresses,
    /// A leader with a hung on-disk state machine must find a successor, even if its quorum check has just reset the
    /// set of active followers.
    hung_leader_finds_no_successor,
    /// A server whose only pending request is a hung watch sends no pongs. When the client sends another request, it
    /// must not treat the server as unresponsive and retry the watch on a second server.
    hung_watch_reaches_a_second_server,
    /// A group is removed and recreated after a backup. The restored cluster treats the recreated group as removed, so
    /// the simulated client must not keep a handle to it from the pre-restore servers.
    old_servers_show_a_group_newer_than_the_backup,
    /// A power failure brings back the on-disk marker of a call that has already completed. After a second power
    /// failure, the server must not conclude that this call crashed the process.
    power_failure_revives_a_marker,
    /// In a two-voter group, a replica rebuild stops the leader before the follower learns the latest commit index.
    /// Retries of the rebuild must not keep stopping that node before the next election.
    rebuild_waits_for_a_commit_without_a_quorum,
    /// Right after being elected, the sole voter stops to rebuild its replica, before the learner has been told of a
    /// commit. The learner must still catch up.
    rebuilt_sole_voter_leaves_its_learner_behind,
    /// A recovery keeps an on-disk state machine that has applied an entry since lost from the log. A new server must
    /// not replay the log without that entry, or it would diverge.
    recovered_state_has_a_lost_entry,
    /// A server starts from a snapshot that covers every committed entry. The checker must not report it as lagging.
    server_is_current_with_only_its_snapshot,
    /// A known limitation: the only intact copy of some corrupt entries is in a failed on-disk state machine,
    /// which takes no snapshots. Skipping the failed command must wait for the repair. The workaround is to
    /// fix the application.
    skip_waits_for_a_repair,
    /// A repair must not wait for a response from a server that has been replaced.
    torn_write_waits_for_a_lost_server,
    /// One server loses its data directory and starts to rejoin under a new identity. Meanwhile, a power failure causes
    /// a torn write on another server.
    torn_write_waits_for_lost_voter,
    /// One server loses its data directory, and a failed fsync causes a torn write on another. A new server cannot join
    /// in the meantime.
    torn_write_waits_while_another_server_joins,
    /// A server must read a large incoming command even if watches keep its memory usage for clients above half the
    /// limit.
    watches_starve_a_large_command,
}

/// A failed on-disk state machine takes no snapshots, so a new server cannot catch up. Skipping the failed
/// command must not wait for that server.
#[test]
fn server_joins_after_on_disk_state_machine_failure() {
    pass_with_many_seeds(&include_str!("../../../../plans/join_after_failure.json").parse().unwrap());
}

/// Skipping a failed command must not wait for a server that was down while the others compacted their logs.
#[test]
fn server_lags_after_on_disk_state_machine_failure() {
    pass_with_many_seeds(&include_str!("../../../../plans/lag_after_failure.json").parse().unwrap());
}

/// Runs the `burst_delays_heartbeats` plan at the longest round-trip time that the guarantees cover.
#[test]
fn bursts_do_not_delay_heartbeats_within_the_guaranteed_round_trip_time() {
    let mut plan: Plan = include_str!("../../../../plans/burst_delays_heartbeats.json").parse().unwrap();
    plan.network.delay_min = Duration::from_millis(45);
    plan.network.delay_max = Duration::from_millis(50);
    check(&plan);
}

/// Runs the `burst_delays_heartbeats` plan with the tick that the guide recommends for such a link.
#[test]
fn bursts_do_not_delay_heartbeats_with_a_long_election_timeout() {
    let mut plan: Plan = include_str!("../../../../plans/burst_delays_heartbeats.json").parse().unwrap();
    plan.nodes.tick = Duration::from_millis(200);
    check(&plan);
}

/// Runs the `skip_waits_for_a_repair` plan, but restarts all servers at once. The corrupt majority cannot
/// start without a snapshot, and the intact server takes none until a majority has decided on the skip.
#[test]
#[ignore = "known limitation: see \"A failed on-disk state machine\" in docs/guide/limits.md"]
fn corrupt_majority_restarts_during_a_skip() {
    let mut plan: Plan = include_str!("../../../../plans/skip_waits_for_a_repair.json").parse().unwrap();
    plan.restarts_together = true;
    check(&plan);
}

/// Grows a cluster from one server to three, restarts all of them, and wipes the founding server's data
/// directory. That server's settings are left unchanged, and the servers supply different initial states.
fn grow_and_wipe_founder(on_disk: bool) {
    let add = Action::Admin { op: AdminOp::Add, via: Via::Admin, interrupt: Duration::ZERO };
    let on_founder = |fault: Fault| fault.on(Target::Machine(1), Duration::from_millis(500));
    let actions = [
        (1, add.clone()),
        (1, add),
        (8, on_founder(Fault::CrashAll)),
        (10, on_founder(Fault::EmptyDirectory)),
    ];
    for seed in 1..=3 {
        let mut plan = Profile::Membership.draw(seed, Some(1));
        plan.actions =
            actions.clone().map(|(at, action)| Planned::new(Duration::from_secs(at), action)).into();
        plan.fault_phase = Duration::from_secs(12);
        plan.on_disk = on_disk;
        for group in &mut plan.groups {
            group.voters.clear();
        }
        let report = simulate(plan, false);
        assert_eq!(report.violation, None, "seed {seed}");
        assert_eq!(report.counts.of(Count::ServersReplaced), 1, "seed {seed}");
    }
}

#[test]
fn wiped_sole_founder_rejoins_in_memory() {
    grow_and_wipe_founder(false);
}

#[test]
fn wiped_sole_founder_rejoins_on_disk() {
    grow_and_wipe_founder(true);
}

fn pass_with_many_seeds(plan: &Plan) {
    let violation =
        (plan.seed..plan.seed + 50).find_map(|seed| simulate(Plan { seed, ..plan.clone() }, false).violation);
    assert!(violation.is_none(), "{}", violation.unwrap());
}
