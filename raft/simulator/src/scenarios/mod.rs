//! Executes the actions of a plan. Skips any action that the cluster is not guaranteed to survive.
//!
//! | file | |
//! |---|---|
//! | `faults` | **one fault on one machine** |
//! | `endurance` | clients write during a lasting fault, or a failover on slow disks |
//! | `corruption` | flipped bits and lost pages, which the servers must repair automatically |
//! | `directories` | directories that are emptied, corrupted beyond repair, or replaced with a stale copy |
//! | `addresses` | servers that restart at new addresses |
//! | `outage` | a minority or a new server stops, and the others must continue |
//! | `joiner` | a slow new server is not promoted too early, so losing it is harmless |
//! | `slowness` | a slow query, and large messages on slow links |
//! | `overload` | clients that flood a server, never read replies, or disconnect abruptly |
//! | `idleness` | log time and membership changes while clients are idle |
//! | `divergence` | a nondeterministic command is detected, and replicas are rebuilt |
//! | `restore` | a new cluster starts from a backup |
//!
//! The remaining actions run only in the library's own tests, which are in the repository's `tests/simulation`.

mod addresses;
mod corruption;
pub mod directories;
mod divergence;
pub mod endurance;
pub mod faults;
mod idleness;
mod joiner;
pub mod outage;
mod overload;
pub mod restore;
pub mod slowness;

use self::{
    addresses::renumber,
    corruption::scatter_corruption,
    directories::lose_databases,
    divergence::{diverge, rebuild_meanwhile},
    endurance::{fail_over_on_slow_disks, sustain_fault},
    faults::{inject, kill_all_under_load},
    idleness::{migrate, quiet},
    outage::{cancel_replacement, change_before_outage, fail_join, lose_sole_voter},
    restore::restore_backup,
    slowness::{large_command, slow_query},
};
use crate::{
    cluster::{ServerCluster, operations::begin_operation},
    context::{Abort, Step},
    plan::{Action, Corruption},
};

/// Executes an action on behalf of a user's workload.
pub fn execute(cluster: &mut ServerCluster, group: usize, action: &Action) -> Step {
    match action {
        Action::Fault { target, fault, lasts } => inject(cluster, group, *target, *fault, *lasts),
        Action::SustainedFault { target, fault } => sustain_fault(cluster, *target, *fault),
        Action::SlowDisks { fsync, has_fast_disk } => {
            fail_over_on_slow_disks(cluster, *fsync, *has_fast_disk)
        }
        Action::Admin { op, via, interrupt } => begin_operation(cluster, group, *op, *via, *interrupt),
        Action::Outage { target, two, before, during, via } => {
            cluster.heal()?;
            let first = cluster.hosts.resolve(group, *target)?;
            change_before_outage(cluster, group, first, before, *via)?;
            outage::outage(cluster, group, first, *two, during, *via)
        }
        Action::FailJoin { after, via } => fail_join(cluster, *after, *via),
        Action::LoseJoiner { is_promoted, down, delay, after, end } => {
            joiner::Joiner::start(cluster, *is_promoted, *down, *delay)?.lose(cluster, *after, *end)
        }
        Action::CancelReplace { target, via } => cancel_replacement(cluster, *target, *via),
        Action::Renumber { rotates, informs_all, has_latecomer, again } => {
            renumber(cluster, *rotates, *informs_all, *has_latecomer, *again)
        }
        Action::Migrate { via } => cluster.while_idle(|cluster| migrate(cluster, *via)),
        Action::SlowQuery { target } => cluster.while_idle(|cluster| slow_query(cluster, group, *target)),
        Action::Overload { target } => overload::overload(cluster, group, *target),
        Action::KillAllUnderLoad { lasts } => kill_all_under_load(cluster, *lasts),
        Action::LargeCommand => cluster.while_idle(large_command),
        Action::Quiet { lasts, then } => cluster.while_idle(|cluster| quiet(cluster, group, *lasts, *then)),
        Action::Corrupt(Corruption::Scattered { targets, places, choice, crash, down }) => {
            scatter_corruption(cluster, group, targets, *places, *choice, crash.map(|power| (power, *down)))
        }
        Action::RestoreBackup { target } => restore_backup(cluster, *target),
        Action::LoseSoleVoter { first, via } => lose_sole_voter(cluster, group, *first, *via),
        Action::LoseDatabases { count, truncates, interrupt } => {
            lose_databases(cluster, group, *count, *truncates, *interrupt)
        }
        Action::Diverge { target, verifies, interrupt } => {
            diverge(cluster, group, *target, *verifies, *interrupt)
        }
        Action::Rebuild { target } => rebuild_meanwhile(cluster, group, *target),
        Action::Idle { lasts } => cluster.while_idle(|cluster| cluster.run_for(*lasts)),
        Action::CheckHealth { .. } => Err(Abort::Skipped("a user's state may be slow enough for a warning")),
        Action::Burst(_)
        | Action::CatchUp
        | Action::Congest(_)
        | Action::Corrupt(_)
        | Action::Disaster { .. }
        | Action::GreedyClient
        | Action::Panic { .. }
        | Action::Pipeline(_)
        | Action::RestartClients
        | Action::TestBackup { .. } => Err(Abort::Skipped("user workloads do not support it")),
    }
}
