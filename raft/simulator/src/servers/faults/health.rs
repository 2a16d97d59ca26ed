//! Checks what [`Health`] says: that it finds nothing in a healthy cluster, that it finds each impairment, and that the cluster
//! survives the failures that it promises to survive.

use std::{sync::Arc, time::Duration};

use quorate::{
    Consistency, NodeId,
    client::{Health, ServerStatus},
};

use crate::{
    counts::Count,
    plan::{AdminOp, Impairment, PowerLoss, Target, Via},
    servers::{
        ServerCluster, Step, api::Request, clients::OneShot, ledger::Command, load, program::Status, require,
        workload,
    },
    violation::Violation,
    world::Fault,
};

const TRUTH: &str = "truth of the status";

/// The time between two questions of the operator.
const INTERVAL: Duration = Duration::from_secs(2);

/// How often a healthy cluster is asked. That takes longer than a replica may make no progress.
const QUESTIONS: usize = 4;

/// The guide says that the status shows every impairment after this time.
const DETECTION: Duration = Duration::from_secs(10);

/// A group with fewer voters can never take a failure.
const VOTERS_MIN: usize = 3;

/// Longer than any action takes.
const UNTIL_ENDED: Duration = Duration::from_secs(3600);

impl ServerCluster {
    /// Impairs a server, and kills as many others as the status says that the cluster can take, beginning with `victim`.
    pub(super) fn check_health(
        &mut self,
        group: usize,
        impairment: Option<Impairment>,
        target: Target,
        victim: Target,
    ) -> Step {
        require(!workload::exists(), "a user's state may be slow enough for a warning")?;
        self.heal()?;
        let additions = vec![AdminOp::Add; VOTERS_MIN.saturating_sub(self.voters().len())];
        self.complete_operations(0, &additions, Via::Admin)?;
        self.heal()?;
        self.await_health()?;
        let impaired = self.resolve(group, target)?;
        let programs = match impairment {
            Some(impairment) => self.impair(group, impairment, impaired)?,
            None => self.expect_lasting_health().map(|()| Vec::new())?,
        };
        let mut promised = usize::MAX;
        for _ in 0..2 {
            let mut servers = self.reports()?;
            if impairment.is_some() && Health::of(&servers).problems.is_empty() {
                return Err(self.violate(group, TRUTH, format!("it finds no problem after {impairment:?}")));
            }
            // Most plans have a small group, which would hide what the status says about the others.
            for report in servers.iter_mut().flat_map(|server| &mut server.report) {
                report.quorums.retain(|quorum| quorum.group.is_empty() || quorum.voters.len() >= VOTERS_MIN);
            }
            promised = promised.min(Health::of(&servers).fault_tolerance.unwrap_or(0));
            self.run_for(INTERVAL)?;
        }
        self.context.count(Count::HealthChecks);
        if promised > 0 {
            // Killing a read replica or the server that is impaired anyway would show nothing.
            let (first, mut victims) = (self.resolve(group, victim)?, self.voters());
            victims.sort_by_key(|at| (impairment.is_some() && *at == impaired, *at != first));
            let mut groups = self.wanted_groups();
            groups.retain(|group| {
                self.statuses()
                    .all(|status| status.group(*group).is_none_or(|it| it.servers.len() >= VOTERS_MIN))
            });
            victims.into_iter().take(promised).for_each(|at| self.keep_down(at, PowerLoss::None));
            for group in groups {
                let what = "a command after a failure that the status has allowed";
                self.run_one_shot(group, what, |caller| {
                    caller.send(Request::Call(Command::Append(caller.next_number())))
                })?;
            }
            self.context.count(Count::FailuresTolerated);
        }
        load::release_queries();
        programs.into_iter().for_each(OneShot::kill);
        self.disturb();
        self.heal()?;
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Impairs the cluster until the status must know it. Returns the programs whose requests may be stuck.
    fn impair(&mut self, group: usize, impairment: Impairment, at: usize) -> Step<Vec<OneShot>> {
        let mut programs = Vec::new();
        match impairment {
            Impairment::Down => {
                require(self.wanted().len() > 1, "no server would answer")?;
                self.keep_down(at, PowerLoss::None);
            }
            Impairment::StalledDisk => self.add_fault(&Fault::StallDisk(at), UNTIL_ENDED),
            Impairment::LinkBetweenFollowers => {
                let (leader, mut followers) = (self.leader_of(0), self.wanted());
                followers.retain(|other| Some(*other) != leader);
                followers.sort_by_key(|other| *other != at);
                require(followers.len() >= 2, "there are no two followers")?;
                let [from, to] = [0, 1].map(|position| NodeId(followers[position] as u64 + 1));
                self.add_fault(&Fault::Cut(vec![(from, to)]), UNTIL_ENDED);
            }
            Impairment::StuckQuery => {
                let group = if self.replica_hosts(group).contains(&at) { group } else { 0 };
                load::hold_queries();
                let request = Request::Query(Consistency::Local, Command::SlowGet);
                let address = self.hosts[at].address();
                programs
                    .push(self.start_one_shot(group, vec![address.clone()], |caller| caller.send(request)));
                self.expect(|_| (load::query_runs() == 0).then(|| "a slow query has not begun".to_owned()))?;
                if self.context.is_on_disk() {
                    // A state on disk is read on another thread. Nothing is stuck until a command waits for the query's lock.
                    programs.push(self.start_one_shot(group, vec![address], |caller| {
                        caller.send(Request::Call(Command::Append(caller.next_number())))
                    }));
                }
            }
        }
        self.disturb();
        self.run_for(DETECTION)?;
        Ok(programs)
    }

    /// Waits until the status finds no problem. Nothing may fail meanwhile.
    pub(in crate::servers) fn await_health(&mut self) -> Step {
        let end = self.now() + self.context.plan.liveness_phase;
        loop {
            let problems = self.health()?.problems;
            if problems.is_empty() {
                return Ok(());
            }
            if self.now() >= end {
                return Err(self.violate(
                    0,
                    Violation::RECOVERY,
                    format!("the status still says {problems:?}"),
                ));
            }
            self.run_for(INTERVAL / 2)?;
        }
    }

    /// Checks that the status of a healthy cluster finds nothing, and allows a minority of its smallest group to fail.
    fn expect_lasting_health(&mut self) -> Step {
        // The last faults may have left connections behind that have yet to time out.
        self.run_for(DETECTION / 2)?;
        self.heal()?;
        self.await_health()?;
        for _ in 0..QUESTIONS {
            self.run_for(INTERVAL)?;
            let health = self.health()?;
            let voters = |status: Arc<Status>| {
                status.groups.iter().map(|group| group.servers.len()).fold(status.voters.len(), usize::min)
            };
            let expected = self.statuses().map(voters).min().map(|voters| voters.saturating_sub(1) / 2);
            if !health.problems.is_empty() || health.fault_tolerance != expected {
                return Err(self.violate(
                    0,
                    TRUTH,
                    format!("nothing fails, and it says {health:?} instead of {expected:?}"),
                ));
            }
        }
        Ok(())
    }

    fn health(&mut self) -> Step<Health> {
        Ok(Health::of(&self.reports()?))
    }

    fn reports(&mut self) -> Step<Vec<ServerStatus>> {
        let task = self.start_admin(|admin| admin.reports());
        let servers = self.await_admin(task, "the status")?;
        let servers = servers.map_err(|error| self.violate(0, TRUTH, format!("there is none: {error}")))?;
        let health = Health::of(&servers);
        self.context.note(format!("{health}: {:?}", health.problems));
        Ok(servers)
    }
}
