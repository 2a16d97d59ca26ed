//! Executes the actions that a user's workload does not support, and leaves the others to the simulator.
//!
//! | file | |
//! |---|---|
//! | `slow_links` | clients write during a slow catch-up or congestion |
//! | `last_copy` | no running server has an intact copy of an entry |
//! | `pipeline` | pipelined requests complete promptly, regardless of how the client waits for them |
//! | `burst` | a deep pipeline wastes few log entries, and a read decides the commands that timed out |
//! | `health` | the status must detect problems and must not overstate fault tolerance |
//! | `greed` | one client opens many sessions; another still gets its reply unless its session is evicted |
//! | `failures` | a command makes the state machine fail, and an operator skips it |
//! | `disaster` | a new cluster is recovered from the remaining disks or a backup, and old servers return |

mod burst;
mod disaster;
pub(crate) mod failures;
mod greed;
pub(crate) mod health;
mod last_copy;
mod pipeline;
mod slow_links;

use std::cell::RefCell;

use quorate_simulator::{
    checks::repairs::require_no_corruption,
    cluster::ServerCluster,
    context::Step,
    plan::{Action, Corruption},
    scenarios,
};

use self::{
    disaster::{depose_leader, lose_disks, restore_beside_old_servers, test_backup},
    failures::FailureOperator,
    greed::greedy_client,
    health::check_health,
    last_copy::{corrupt_all_copies, corrupt_both_zones, corrupt_last_write},
    slow_links::{catch_up, congest},
};

pub(crate) fn execute(
    cluster: &mut ServerCluster,
    failures: &RefCell<FailureOperator>,
    group: usize,
    action: &Action,
) -> Step {
    match *action {
        Action::CatchUp => cluster.while_idle(catch_up),
        Action::Congest(congestion) => cluster.while_idle(|cluster| congest(cluster, congestion)),
        Action::Pipeline(drawn) => cluster.while_idle(|cluster| pipeline::pipeline(cluster, group, drawn)),
        Action::Burst(drawn) => cluster.while_idle(|cluster| burst::burst(cluster, drawn)),
        Action::CheckHealth { impairment, target, victim } => {
            check_health(cluster, group, impairment, target, victim)
        }
        Action::GreedyClient => cluster.while_idle(greedy_client),
        Action::Corrupt(Corruption::AllCopies { choice, are_running }) => {
            cluster.while_idle(|cluster| corrupt_all_copies(cluster, group, choice, are_running))
        }
        Action::Corrupt(Corruption::BothZones { target, choice }) => {
            cluster.while_idle(|cluster| corrupt_both_zones(cluster, group, target, choice))
        }
        Action::Corrupt(Corruption::LastWrite { target, choice, idle }) => {
            cluster.while_idle(|cluster| corrupt_last_write(cluster, group, target, choice, idle))
        }
        Action::Disaster { target, ref lost, corruption, after_election } => {
            require_no_corruption(cluster)?;
            let leader = if after_election { depose_leader(cluster)? } else { None };
            let lost: Vec<_> = lost.iter().copied().filter(|machine| Some(*machine) != leader).collect();
            lose_disks(cluster, target, &lost, corruption)
        }
        Action::RestoreBackup { target } => restore_beside_old_servers(cluster, target),
        Action::TestBackup { target, lasts } => test_backup(cluster, target, lasts),
        Action::Panic { bug, corrected, after } => {
            let corrected = corrected.map(|target| (target, after));
            failures.borrow_mut().plant(&mut cluster.hosts, &cluster.clients, group, bug, corrected)
        }
        Action::RestartClients => {
            cluster.clients.start();
            Ok(())
        }
        _ => scenarios::execute(cluster, group, action),
    }
}
