//! Executes the actions of a plan, if the cluster can survive them.
//!
//! | file | |
//! |---|---|
//! | `common` | the actions that bare nodes have too |
//! | `network` | cut and slow links, the proxy, and servers of other clusters |
//! | `damage` | flipped bits and lost pages, which the servers must repair by themselves |
//! | `directories` | directories that are emptied, damaged beyond repair, or replaced by an old copy |
//! | `addresses` | servers that start again at other addresses |
//! | `outage` | a minority or a new server stops, and the others must continue |
//! | `slowness` | a slow query, and large messages on slow links |
//! | `overload` | clients that are greedy, do not read, or vanish |
//! | `health` | the status must find what is wrong, and the cluster must survive what it promises |
//! | `greed` | a greedy client opens many sessions, and a modest one still gets its reply unless its session is evicted |
//! | `idleness` | time passes and servers change while no client sends anything |
//! | `divergence` | a command that is not deterministic is found, and replicas are rebuilt |
//! | `panics` | the state fails at a command, and an operator skips it |
//! | `disaster` | a new cluster continues with the remaining disks, or with a backup |

mod addresses;
mod common;
pub(super) mod damage;
mod directories;
pub(super) mod disaster;
pub(super) mod divergence;
mod greed;
pub(super) mod growth;
mod health;
mod idleness;
pub(super) mod network;
mod outage;
mod overload;
pub(super) mod panics;
mod slowness;

use std::time::Duration;

use super::{
    ServerCluster, Step,
    api::Bootstrap,
    clients::{Caller, OneShot},
    require,
};
use crate::{
    counts::Count,
    disk,
    plan::{MachineFault, PowerLoss, ServerAction, Target},
    world::Fault,
};

impl ServerCluster {
    fn execute_server_action(&mut self, group: usize, action: &ServerAction) -> Step {
        match action {
            ServerAction::Machine { target, fault, lasts } => self.inject(group, *target, *fault, *lasts),
            ServerAction::Admin { op, via, interrupt } => self.begin_operation(group, *op, *via, *interrupt),
            ServerAction::Outage { target, two, before, during, via } => {
                self.heal()?;
                let first = self.resolve(group, *target)?;
                self.change_before_outage(group, first, before, *via)?;
                self.outage(group, first, *two, during, *via)
            }
            ServerAction::FailJoin { after, via } => self.fail_join(*after, *via),
            ServerAction::CancelReplace { target, via } => self.cancel_replacement(*target, *via),
            ServerAction::Renumber { rotates, informs_all, has_latecomer, again } => {
                self.renumber(*rotates, *informs_all, *has_latecomer, *again)
            }
            ServerAction::Migrate { via } => self.while_idle(|cluster| cluster.migrate(*via)),
            ServerAction::SlowQuery { target } => {
                self.while_idle(|cluster| cluster.slow_query(group, *target))
            }
            ServerAction::Overload { target } => self.overload(group, *target),
            ServerAction::CheckHealth { impairment, target, victim } => {
                self.check_health(group, *impairment, *target, *victim)
            }
            ServerAction::KillAllUnderLoad { lasts } => self.kill_all_under_load(*lasts),
            ServerAction::LargeCommand => self.while_idle(Self::large_command),
            ServerAction::GreedyClient => self.while_idle(Self::greedy_client),
            ServerAction::Quiet { lasts, then } => {
                self.while_idle(|cluster| cluster.quiet(group, *lasts, *then))
            }
            ServerAction::Corrupt(corruption) => self.corrupt(group, corruption),
            ServerAction::Disaster { target, lost, damage, after_election } => {
                self.require_no_damage()?;
                let leader = if *after_election { self.depose_leader()? } else { None };
                let lost: Vec<_> = lost.iter().copied().filter(|machine| Some(*machine) != leader).collect();
                self.lose_disks(*target, &lost, *damage)
            }
            ServerAction::RestoreBackup { target, is_fresh: true } => self.restore_fresh_backup(*target),
            ServerAction::RestoreBackup { target, is_fresh: false } => self.restore_backup(*target),
            ServerAction::Diverge { target, verifies, interrupt } => {
                self.diverge(group, *target, *verifies, *interrupt)
            }
            ServerAction::Rebuild { target } => self.rebuild_meanwhile(group, *target),
            ServerAction::Panic { bug, corrected, after } => {
                self.plant(group, *bug, corrected.map(|target| (target, *after)))
            }
            ServerAction::RestartClients => {
                self.start_clients();
                Ok(())
            }
            ServerAction::Idle { lasts } => self.while_idle(|cluster| cluster.run_for(*lasts)),
        }
    }

    fn inject(&mut self, group: usize, target: Target, fault: MachineFault, lasts: Duration) -> Step {
        let at = self.resolve(group, target)?;
        self.network.is_unreliable = true;
        let count = match fault {
            MachineFault::CrashInWrite(operation) => {
                let disk = self.hosts[at].machine.disk();
                disk.fail_at(disk.statistics().operations() + operation, disk::Fault::Crash);
                self.hosts[at].downtime = Some(lasts);
                Count::FaultTornWrite
            }
            MachineFault::Stop => {
                self.stop(at, lasts);
                Count::Restarts
            }
            MachineFault::Unreachable => {
                self.add_fault(&Fault::Unreachable(at), lasts);
                Count::FaultIsolation
            }
            MachineFault::SlowLinks => {
                self.add_fault(&Fault::SlowLinks(at), lasts);
                Count::FaultDegradedNetwork
            }
            MachineFault::BlockLog => {
                let host = self.hosts[at].machine.host();
                self.context.lock().blocked_logs.insert(host);
                Count::LogsBlocked
            }
            MachineFault::ForeignServer => {
                self.await_settled()?;
                self.crash(at, PowerLoss::None, Duration::ZERO);
                self.start_foreign_server(at, lasts);
                Count::ForeignServers
            }
            MachineFault::DamageDirectory { choice } => self.damage_directory(at, choice, lasts)?,
            MachineFault::DeleteDirectory => self.delete_directory(at, lasts)?,
            MachineFault::CopyDirectory => return self.copy_directory(at),
            MachineFault::OmitInitialMember(initial_member) => {
                self.omit_initial_member(at, initial_member)?
            }
            MachineFault::Install { latest } => {
                require(self.hosts[at].options.is_latest != latest, "it is installed already")?;
                self.install(at, latest, lasts);
                Count::ProgramsInstalled
            }
            MachineFault::Move { reused } => self.move_server(at, reused, lasts)?,
        };
        self.context.count(count);
        self.disturb();
        Ok(())
    }

    fn kill_all_under_load(&mut self, downtime: Duration) -> Step {
        self.heal()?;
        let position = |cluster: &Self| cluster.context.lock().groups[0].history.latest;
        let (before, run) = (position(self), move |caller: &Caller| caller.append_until_error(downtime / 2));
        let programs = [(); 3].map(|()| self.start_one_shot(0, self.contact_addresses(), run));
        self.run_until(downtime, |cluster| position(cluster) >= before + 10)?;
        self.wanted().into_iter().for_each(|at| self.crash(at, PowerLoss::None, downtime));
        self.context.count(Count::FaultKill);
        self.disturb();
        self.run_for(downtime)?;
        programs.into_iter().for_each(OneShot::kill);
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Makes the program stop its server. A server that is still starting is killed.
    fn stop(&mut self, at: usize, downtime: Duration) {
        match &self.hosts[at].running {
            Some(running) if self.hosts[at].status().is_some() => {
                running.output.lock().should_stop = true;
                self.hosts[at].downtime = Some(downtime);
            }
            Some(_) => self.crash(at, PowerLoss::None, downtime),
            None => {}
        }
    }

    /// Starts a server again with another program.
    pub(super) fn install(&mut self, at: usize, is_latest: bool, downtime: Duration) {
        self.hosts[at].options.is_latest = is_latest;
        if self.hosts[at].running.is_some() {
            self.crash(at, PowerLoss::None, downtime);
        }
        self.disturb();
    }

    /// Gives an initial member a list in which another initial member is missing, as if an operator had made a mistake.
    fn omit_initial_member(&mut self, at: usize, initial_member: u64) -> Step<Count> {
        let initial_members = self.initial_members();
        require(self.now().is_zero(), "the initial members may have run before")?;
        let is_right =
            |host: &super::Host| host.options.bootstrap == Bootstrap::Create(initial_members.clone());
        let is_harmless =
            initial_members.len() >= 3 || (initial_members.len() == 2 && self.hosts.iter().all(is_right));
        require(is_harmless, "two servers would each create a cluster, as they are told to")?;
        let list = (1..).zip(&initial_members).filter(|(number, _)| *number != initial_member);
        self.hosts[at].options.bootstrap =
            Bootstrap::Create(list.map(|(_, address)| address.clone()).collect());
        Ok(Count::MemberListsIncomplete)
    }
}
