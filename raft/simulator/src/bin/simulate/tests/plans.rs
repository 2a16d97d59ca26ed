//! Executes plans that have once caused a violation, and that seeds seldom draw.
//!
//! A plan shows its bug only as long as the threads run in the same order. If a mutant puts the bug back,
//! then `cargo mutants-check` tells when the plan no longer shows it.

use crate::simulate;
use quorate_simulator::{plan::Plan, run};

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
    /// A server whose state was blocked refused some reads with a timeout, and the next ones as busy. Its
    /// client took that for a recovery, and never tried another server.
    busy_rejection_hides_a_blocked_state,
    /// All servers had damaged entries and new addresses, and only one was given the list. The others asked
    /// only at the old addresses, because a server began to look for its peers after its repair.
    corrupt_server_misses_new_addresses,
    /// A leader whose state on disk hung looked for a successor once in five election timeouts. Each time,
    /// its check for a quorum had just forgotten which followers had answered, so it found none.
    hung_leader_finds_no_successor,
    /// A server that owed only the response to a hung watch sent no pongs, as it should. When the client sent
    /// it another request, that silence counted against the server, and the watch went to a second one.
    hung_watch_reaches_a_second_server,
    /// A group was removed and created again after a backup. The simulated client got a handle of the newer
    /// group from old servers, and kept it, although that group counts as removed in the restored cluster.
    old_servers_show_a_group_newer_than_the_backup,
    /// A power failure brought back the marker of a call that had returned. After a second one, the server
    /// blamed that call for ending the process.
    power_failure_revives_a_marker,
    /// A rebuild stopped the leader of two voters before the other one knew the last commit. Each further
    /// attempt stopped it again before the next election.
    rebuild_waits_for_a_commit_without_a_quorum,
    /// The only voter stopped for its rebuild right after its election, before its learner knew of a commit.
    rebuilt_sole_voter_leaves_its_learner_behind,
    /// A recovery kept a state on disk that contained a lost entry. A new server applied the log without it,
    /// and so differed.
    recovered_state_has_a_lost_entry,
    /// A server started from a snapshot after which nothing was committed. The checker took it for behind.
    server_is_current_with_only_its_snapshot,
    /// A repair waited for the answer of a server that was replaced.
    torn_write_waits_for_a_lost_server,
    /// One server lost its directory and took over. Meanwhile a power failure cut off a write on another one.
    torn_write_waits_for_lost_voter,
    /// One server lost its directory, and a failed sync cut off a write on another one. A new server could
    /// not join meanwhile.
    torn_write_waits_while_another_server_joins,
}

/// A state on disk that has failed makes no snapshot, so a new server cannot catch up. A skip must not wait
/// for that.
#[test]
fn a_server_joins_while_a_state_on_disk_has_failed() {
    pass_with_many_seeds(&include_str!("../../../../plans/join_after_failure.json").parse().unwrap());
}

/// The same for a server that was down while the others compacted their logs.
#[test]
fn a_server_is_behind_while_a_state_on_disk_has_failed() {
    pass_with_many_seeds(&include_str!("../../../../plans/lag_after_failure.json").parse().unwrap());
}

fn pass_with_many_seeds(plan: &Plan) {
    let violation = (plan.seed..plan.seed + 50)
        .find_map(|seed| run(Plan { seed, ..plan.clone() }, None, false).violation);
    assert!(violation.is_none(), "{}", violation.unwrap());
}
