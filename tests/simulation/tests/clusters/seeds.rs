//! Tests that there are no violations with seeds of every profile, and that the same seed always gives the same result.

use std::{
    collections::BTreeMap,
    num::NonZero,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use quorate_simulator::{
    Violation,
    plan::{Plan, Profile},
};
use simulations::{
    attempt::{Times, attempt},
    cases::{Case, Cases},
    simulate,
    summary::Summary,
};

use super::{number_of_seeds, replay};

/// The maximum length of the fault phases in this test. `cargo simulate` uses those of the profiles.
const STORM: Duration = Duration::from_secs(12);

/// Plans that once caused a violation, with a description of it. They make sure that the bugs do not return.
const PINNED: &[(&str, &str)] = &[
    (include_str!("plans/removed_is_missed_296.json"), REMOVED_IS_MISSED),
    (include_str!("plans/removed_is_missed_580.json"), REMOVED_IS_MISSED),
    (include_str!("plans/removed_is_missed_616.json"), REMOVED_IS_MISSED),
    (include_str!("plans/removed_is_missed_1240.json"), REMOVED_IS_MISSED),
    (include_str!("plans/reads_stop_resending.json"), READS_STOP_RESENDING),
    (include_str!("plans/snapshot_is_given_up.json"), SNAPSHOT_IS_GIVEN_UP),
    (include_str!("plans/full_disk_stops_a_node.json"), FULL_DISK_STOPS_A_NODE),
    (include_str!("plans/change_is_reported_too_early.json"), CHANGE_IS_REPORTED_TOO_EARLY),
    (include_str!("plans/stranger_ends_elections.json"), STRANGER_ENDS_ELECTIONS),
    (include_str!("plans/loss_is_forgotten.json"), LOSS_IS_FORGOTTEN),
    (include_str!("plans/restored_entries_are_taken_for_committed.json"), RESTORED_ENTRIES),
    (include_str!("plans/answered_before_it_failed.json"), ANSWERED_BEFORE_IT_FAILED),
    (include_str!("plans/sleepers_miss_rare_heartbeats.json"), SLEEPERS_MISS_RARE_HEARTBEATS),
    (include_str!("plans/full_disk_is_noticed_late.json"), FULL_DISK_IS_NOTICED_LATE),
    (include_str!("plans/new_address_is_forgotten.json"), NEW_ADDRESS_IS_FORGOTTEN),
    (include_str!("plans/second_move_is_missed.json"), SECOND_MOVE_IS_MISSED),
    (include_str!("plans/announced_address_is_deleted.json"), ANNOUNCED_ADDRESS_IS_DELETED),
    (include_str!("plans/hung_leader_finds_no_successor.json"), HUNG_LEADER_FINDS_NO_SUCCESSOR),
    (include_str!("plans/damaged_server_misses_new_addresses.json"), DAMAGED_SERVER_MISSES_ADDRESSES),
    (include_str!("plans/failed_log_waits_for_repair.json"), FAILED_LOG_WAITS_FOR_REPAIR),
    (include_str!("plans/restart_loses_the_last_copy.json"), RESTART_LOSES_THE_LAST_COPY),
    (include_str!("plans/attempts_never_pause.json"), ATTEMPTS_NEVER_PAUSE),
    (include_str!("plans/answered_before_it_stopped.json"), ANSWERED_BEFORE_IT_STOPPED),
    (include_str!("plans/torn_write_waits_for_lost_voter.json"), TORN_WRITE_WAITS_FOR_LOST_VOTER),
    (include_str!("plans/unapplied_entry_is_compacted_elsewhere.json"), COMPACTED_ELSEWHERE),
    (include_str!("plans/seal_overwrites_the_only_record.json"), SEAL_OVERWRITES_THE_ONLY_RECORD),
    (include_str!("plans/empty_log_is_created_again.json"), EMPTY_LOG_IS_CREATED_AGAIN),
    (include_str!("plans/repair_outlives_its_entry.json"), REPAIR_OUTLIVES_ITS_ENTRY),
    (include_str!("plans/rebuilds_wait_for_each_other.json"), REBUILDS_WAIT_FOR_EACH_OTHER),
    (include_str!("plans/lost_node_is_damaged_again.json"), "the checker waited for a second replacement"),
    (include_str!("plans/disks_are_swapped_back.json"), "the checker overlooked a leader that was lost"),
    (include_str!("plans/large_snapshot_never_suffices.json"), "clients outran a slow snapshot for ever"),
    (include_str!("plans/kept_entries_are_collected.json"), "the log deleted what a follower needed next"),
    (include_str!("plans/commands_are_given_up_early.json"), "the checker asked more than the plan allowed"),
    (include_str!("plans/used_copies_are_deleted.json"), "recovery deleted the copies that it used"),
    (include_str!("plans/last_copy_is_on_a_removed_server.json"), "the checker counted on a former member"),
    (include_str!("plans/forwarders_wait_for_each_other.json"), FORWARDERS_WAIT_FOR_EACH_OTHER),
    (include_str!("plans/torn_write_waits_for_a_lost_server.json"), "a repair waited for a replaced server"),
    (include_str!("plans/unreadable_segment_is_not_sealed.json"), "the next segment was lost unnoticed"),
    (include_str!("plans/new_segment_loses_both_headers.json"), "the checker overlooked an unsynced file"),
];

/// The only server of a group was down. Two others filled their connections to each other with their own commands for that
/// group, and each needed the same connections to forward the commands of the other.
const FORWARDERS_WAIT_FOR_EACH_OTHER: &str = "a group that was down blocked the reads of a healthy one";

/// Two replicas were rebuilt from each other at the same time.
const REBUILDS_WAIT_FOR_EACH_OTHER: &str = "two replicas applied nothing for half an hour";

/// A repaired group was moved to the end of the log, and that frame was damaged. The segment with the entry's first frame
/// was then deleted.
const REPAIR_OUTLIVES_ITS_ENTRY: &str = "a restart would have found a repaired entry damaged again";

/// A server that had just joined crashed while it opened its log.
const EMPTY_LOG_IS_CREATED_AGAIN: &str = "a server replaced its own log, and then refused the new one";

/// A bad page took the seal of a segment and its last frames. When the segment was sealed again, that overwrote the only
/// record of these frames.
const SEAL_OVERWRITES_THE_ONLY_RECORD: &str = "a log did not open any more after it had been repaired";

/// The last entry of a follower was damaged just after its start. The others had compacted their logs exactly up to it, so
/// the leader sent the later entries, and no snapshot.
const COMPACTED_ELSEWHERE: &str = "a running replica waited for an entry that was only in snapshots";

/// One server lost its directory and took over. Meanwhile a power failure cut off a write on another one.
const TORN_WRITE_WAITS_FOR_LOST_VOTER: &str = "a replica waited for the answer of a voter that was replaced";

/// A node answered a read in the last turn of a planned stop.
const ANSWERED_BEFORE_IT_STOPPED: &str = "the checker forgot what a node had applied when it stopped";

/// A leader that had just started refused a command until it knew the programs of the others. Each pause ended at once,
/// because there was a leader.
const ATTEMPTS_NEVER_PAUSE: &str = "the attempts of a command kept a thread busy";

/// A write failed while a server repaired its main group. It tried again until its timeout, although only a restart helps.
const FAILED_LOG_WAITS_FOR_REPAIR: &str = "a server whose log had failed went on waiting for a repair";

/// A bad block stopped the only server of a group, which was running again when the checker looked.
const RESTART_LOSES_THE_LAST_COPY: &str = "the checker expected a state that a restart had taken from memory";

/// All servers had damaged entries and new addresses, and only one was given the list. The others asked only at the old
/// addresses, because a server began to look for its peers after its repair.
const DAMAGED_SERVER_MISSES_ADDRESSES: &str = "a damaged server never found the peers that had moved";

/// A leader whose state on disk hung looked for a successor once in five election timeouts. Each time, its check for a
/// quorum had just forgotten which followers had answered, so it found none.
const HUNG_LEADER_FINDS_NO_SUCCESSOR: &str =
    "a leader with a hung state machine never transferred its leadership";

/// A node was removed. Its operator was told so, and shut it down. Then all other nodes crashed before they had stored
/// that the removal was committed. After their restart, they needed the vote of the removed node, and waited forever.
/// Now the removal is durable before the operator is told.
const REMOVED_IS_MISSED: &str = "who was removed and shut down was needed again after a restart";

/// Each read caused a round of heartbeats, and delayed the moment when a leader checks for lost appends. With one read
/// in every tick, that moment never came.
const READS_STOP_RESENDING: &str = "a lost append was never sent again, since clients never stopped reading";

/// A leader gave up on a snapshot that took longer than the plan's `snapshot_ticks`, and sent a newer one from the beginning.
const SNAPSHOT_IS_GIVEN_UP: &str = "a large snapshot never arrived while writes went on";

/// A node stopped if it had no room for the next file of its log. Now it waits for room.
const FULL_DISK_STOPS_A_NODE: &str = "a node stopped since its disk was full for a while";

/// A leader replaced itself by a new node, reported this, and was switched off. The new node did not know yet that the
/// change was committed, and waited for the vote of the old one. Now a change is only reported after its new voters
/// know it.
const CHANGE_IS_REPORTED_TOO_EARLY: &str = "nobody was elected after a change that was reported as done";

/// A node that was not a member sent a heartbeat with the highest possible term. All nodes adopted this term, and no
/// election can follow it. Now a message can raise the term only by a limited amount.
const STRANGER_ENDS_ELECTIONS: &str = "one message of a non-member ended all elections";

/// A state machine applied an entry and answered a read. Then its disk was full, in the same turn, and the node stopped.
/// The checker took the answer for one of a node that had applied nothing.
const ANSWERED_BEFORE_IT_FAILED: &str =
    "the checker did not know what a state machine had applied before it failed";

/// The leader's heartbeats were rare. So its followers thought that they had missed some before they were told that it
/// had quiesced, and woke it.
const SLEEPERS_MISS_RARE_HEARTBEATS: &str = "an idle group with rare heartbeats never quiesced for long";

/// A disk had been full for a while. The node checks for free space more and more rarely, but the checker expected it
/// to continue at once when there was some.
const FULL_DISK_IS_NOTICED_LATE: &str =
    "the checker expected a node to notice at once that its disk had space";

/// A server had moved to another address, and told the others when it connected to them. One of them then had the
/// directory confirmed for the first time. It still contained the old address, and the server used that one from then on.
/// So its answers were lost, and its votes too.
const NEW_ADDRESS_IS_FORGOTTEN: &str = "a server returned to the old address of one that had moved";

/// A server moved twice, the second time while the only other one was down. When that one started again, it learned the
/// latest address from the server itself, and then the one before from its log, and sent its answers there. Without them,
/// the latest address could not be committed either. Now both addresses are tried.
const SECOND_MOVE_IS_MISSED: &str = "a server that had moved twice got no more answers";

/// A server continued alone as a new cluster, and another one joined it. In the directory that the new one took over, the
/// first had no address yet. So it deleted the address that the first had announced, and did not answer it any more.
const ANNOUNCED_ADDRESS_IS_DELETED: &str = "a server that had joined a successor did not answer it";

/// A node's disk was restored from an old backup. A leader told the node that it had lost entries, and the node did not
/// vote any more. But after a restart, it campaigned. Now it stores that it has lost entries, in the same way as its
/// vote.
const LOSS_IS_FORGOTTEN: &str = "a node voted again after a restart, though it had lost entries";

/// A node's disk was restored from an old backup. It had as many entries as the leader knew to be committed, but
/// different ones. A heartbeat only contains an index, so the node considered its own entries committed. Now the commit
/// index only counts up to where an append has shown that the logs are equal.
const RESTORED_ENTRIES: &str = "a restored node took another entry for the committed one";

/// Returns the plan of a case with a shorter fault phase.
fn short(case: Case) -> Plan {
    let mut plan = case.plan();
    plan.fault_phase = plan.fault_phase.min(STORM);
    let end = plan.fault_phase;
    plan.actions.retain(|planned| planned.at < end);
    plan
}

/// Describes a violation, with the command that executes the same plan and shows it.
fn story(violation: &Violation, plan: &Plan) -> String {
    format!("{violation}\n  run it again: {}", replay(plan))
}

#[test]
fn no_promise_is_broken_whatever_the_profile() {
    let cases = Cases { from: 1, profiles: Profile::ALL.to_vec(), voters: Vec::new() };
    let count = number_of_seeds(Profile::ALL.len() as u64);
    let (next, reports) = (AtomicU64::new(0), Mutex::new(BTreeMap::new()));
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return;
            }
            let report = attempt(simulate, &short(cases.nth(number)), Times::Once, false);
            reports.lock().expect("no simulation panics").insert(number, report);
        }
    };
    // Each simulation uses one core.
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));

    let (mut summary, mut first, mut broken) = (Summary::new(), None, 0);
    for (number, report) in reports.into_inner().expect("no simulation panics") {
        let case = cases.nth(number);
        if let Some(violation) = &report.violation {
            broken += 1;
            first.get_or_insert_with(|| format!("{case}: {}", story(violation, &short(case))));
        }
        summary.add(case, &report);
    }
    if let Some(first) = first {
        panic!("violations in {broken} of {count} seeds, each {STORM:?} long at most; the first in {first}");
    }
    println!("{}\n{summary}", summary.table());
}

#[test]
#[ignore = "slow without optimization: `cargo test-simulations` runs it"]
fn a_seed_comes_to_the_same_each_time() {
    for (profile, seed) in Profile::ALL.iter().zip(1..) {
        let case = Case { seed, profile: *profile, voters: None };
        let plan = short(case);
        let report = attempt(simulate, &plan, Times::Twice, false);
        let broken = report.violation.map(|violation| story(&violation, &plan));
        assert!(broken.is_none(), "{case}: {}", broken.unwrap_or_default());
        assert!(report.requests > 0 && report.trace.hash() != 0);
    }
}

#[test]
fn keeping_records_changes_nothing() {
    let plan = short(Case { seed: 7, profile: Profile::Everything, voters: None });
    let [kept, not] = [true, false].map(|keeps_records| simulate(plan.clone(), keeps_records));
    assert_eq!((kept.trace.hash(), kept.counts), (not.trace.hash(), not.counts));
    assert!(!kept.trace.records().is_empty() && not.trace.records().is_empty());
}

#[test]
#[ignore = "slow without optimization: `cargo test-simulations` runs it"]
fn what_was_found_once_stays_mended() {
    for (plan, once) in PINNED {
        let plan: Plan = plan.parse().expect("it was written as a plan");
        let report = attempt(simulate, &plan, Times::Once, false);
        let broken = report.violation.map(|violation| story(&violation, &plan));
        assert!(broken.is_none(), "{once}, and is again: {}", broken.unwrap_or_default());
    }
}
