//! Outages that the guide promises to survive. Nothing else fails meanwhile, so all clients must be served.

use std::time::Duration;

use quorate::NodeId;

use crate::{
    counts::Count,
    plan::{AdminOp, PowerLoss, Target, Via},
    servers::{Abort, ServerCluster, Step, admin::Goal, api::Bootstrap, require, shared::ProbeKind},
    world::Fault,
};

/// The time after which the servers must know that another one is down.
const DETECTION: Duration = Duration::from_secs(4);

/// How long an operation during an outage runs before the clients are probed. It may be unable to finish.
const OPERATION_WAIT: Duration = Duration::from_secs(5);

/// The time in which an operation must be refused, including the time for asking the servers that are down.
const REFUSAL_MAX: Duration = Duration::from_secs(30);

/// The time in which a server must join. It must end before a failed join times out, which would hide a wait for that.
const JOIN_MAX: Duration = Duration::from_secs(20);

impl ServerCluster {
    /// Lets the clients connect to the server that will stop, and completes some operations.
    pub(super) fn change_before_outage(
        &mut self,
        group: usize,
        first: usize,
        ops: &[AdminOp],
        via: Via,
    ) -> Step {
        self.probe(ProbeKind::Connect(first), vec![0])?;
        self.complete_operations(group, ops, via)
    }

    /// Executes operations one after another.
    pub(super) fn complete_operations(&mut self, group: usize, ops: &[AdminOp], via: Via) -> Step {
        for op in ops {
            match self.begin_operation(group, *op, via, Duration::ZERO) {
                Err(Abort::Skipped(reason)) => self.context.note(format!("{op} is skipped: {reason}")),
                begun => begun?,
            }
            self.expect(|cluster| cluster.operators.unfinished())?;
            // Nothing tells an operator when these are done.
            if matches!(op, AdminOp::Join | AdminOp::JoinLearner | AdminOp::CreateGroup) {
                self.heal()?;
            }
        }
        Ok(())
    }

    /// Stops a minority of the voters, and often all read replicas, and checks that the others continue.
    pub(super) fn outage(
        &mut self,
        group: usize,
        first: usize,
        two: bool,
        during: &[AdminOp],
        via: Via,
    ) -> Step {
        let mut servers = self.voters();
        require(servers.len() >= 3, "the cluster has too few servers")?;
        let count = if two && servers.len() >= 5 { 2 } else { 1 };
        servers.sort_by_key(|at| *at != first);
        let learners = if self.random.per_mille(700) { self.learners() } else { Vec::new() };
        let stopped = &[&servers[..count], &learners].concat();
        for at in stopped {
            let power = if self.random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
            self.keep_down(*at, power);
        }
        self.run_for(if during.is_empty() { Duration::from_secs(1) } else { DETECTION })?;
        let groups = self.groups_with_majority(stopped);
        let is_complete = groups == self.wanted_groups();
        if !during.is_empty() {
            self.operate_during_outage(group, during, via, &servers[count..])?;
        }
        self.check_service(&groups)?;
        if is_complete && count == 1 && self.operators.is_removing(servers[0]) {
            self.expect(|cluster| cluster.operators.unfinished())?;
        }
        self.context.count(Count::Outages);
        for at in stopped {
            self.hosts[*at].start_at = Some(self.now());
        }
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Begins operations while only these servers are running. One must be refused if together they would stop the cluster.
    fn operate_during_outage(&mut self, group: usize, ops: &[AdminOp], via: Via, running: &[usize]) -> Step {
        let (servers, refusals) = (self.voters().len(), self.operators.refusals);
        for op in ops {
            match self.begin_operation(group, *op, via, Duration::ZERO) {
                Err(Abort::Skipped(reason)) => self.context.note(format!("{op} is skipped: {reason}")),
                begun => begun?,
            }
        }
        let stays = |at: &&usize| !self.operators.is_removing(**at);
        let (staying, running_after) =
            (self.voters().iter().filter(stays).count(), running.iter().filter(stays).count());
        let takes_majority = ops.iter().all(|op| matches!(op, AdminOp::Remove(_)))
            && running_after < running.len()
            && 2 * running_after <= staying;
        if takes_majority && !self.run_until(REFUSAL_MAX, |cluster| cluster.operators.refusals > refusals)? {
            let message = format!(
                "none of {ops:?} is refused, although only {} of {servers} servers run",
                running.len()
            );
            return Err(self.violate(0, "refusal of an unsafe removal", message));
        }
        self.run_until(OPERATION_WAIT, |cluster| cluster.operators.unfinished().is_none()).map(drop)
    }

    /// Lets a new server vanish while it joins, and checks that nothing waits for it.
    pub(super) fn fail_join(&mut self, after: Duration, via: Via) -> Step {
        self.heal()?;
        let (is_alone, groups) = (self.voters().len() == 1, &self.context.plan.groups);
        let grows = self.wanted_groups().into_iter().skip(1).any(|group| groups[group - 1].voters.is_empty());
        require(grows || !is_alone, "a second server would be a voter at once, and then both are needed")?;
        let joiner = self.set_up_joiner()?;
        // Its program is slow to start the named groups.
        self.context.lock().without_groups = (is_alone || self.random.per_mille(300)).then_some(joiner);
        // It needs some time to catch up over slow links.
        self.add_fault(&Fault::SlowLinks(joiner), Duration::from_secs(10));
        self.disturb();
        self.expect(|cluster| {
            cluster.hosts[joiner].status().is_none().then(|| "a new server has not started".to_owned())
        })?;
        let node = self.hosts[joiner].status().map(|status| status.node);
        if after.is_zero() {
            self.run_until(DETECTION, |cluster| cluster.statuses().any(|status| status.is_changing))?;
        }
        // Without its groups, it must stay a learner however long it runs.
        self.run_for(if is_alone { after + DETECTION } else { after })?;
        self.keep_down(joiner, PowerLoss::Whole);
        self.context.lock().without_groups = None;
        self.end_network_faults();
        self.context.count(Count::JoinsFailed);
        self.run_for(Duration::from_secs(1))?;
        self.check_service(&self.wanted_groups())?;
        if let Ok(next) = self.set_up_joiner()
            && !self.run_until(JOIN_MAX, |cluster| cluster.hosts[next].is_established)?
        {
            let message =
                format!("m{} has not joined in {JOIN_MAX:?}, after m{} has vanished", next + 1, joiner + 1);
            return Err(self.violate(0, "independence of joins", message));
        }
        let is_voter = |cluster: &Self| {
            cluster.statuses().any(|status| node.is_some_and(|node| status.voters.contains(&node)))
        };
        if is_voter(self) || self.random.per_mille(700) {
            self.begin_job(0, Goal::Remove(joiner), via, Duration::ZERO, false);
            self.expect(|cluster| cluster.operators.unfinished())?;
        } else {
            self.expect(|cluster| {
                let is_listed = cluster
                    .statuses()
                    .any(|status| node.is_some_and(|node| status.addresses.contains_key(&node)));
                is_listed.then(|| "the join of the server that vanished has not timed out".to_owned())
            })?;
            self.retire(joiner);
        }
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Begins to replace a server by one that cannot catch up, and removes that one. The old server must remain a member.
    pub(super) fn cancel_replacement(&mut self, target: Target, via: Via) -> Step {
        self.heal()?;
        let old = self.resolve(0, target)?;
        let (address, status) = (self.hosts[old].address(), self.hosts[old].status());
        let mut groups = status.iter().flat_map(|status| &status.groups);
        let has_replica =
            groups.any(|group| group.servers.contains(&address) || group.learners.contains(&address));
        require(has_replica, "without a named group, the new server would catch up at once")?;
        let goal = self.prepare_replacement(0, Target::Node(NodeId(old as u64 + 1)))?;
        let Goal::Replace { new, .. } = goal else { return Ok(()) };
        self.context.lock().without_groups = Some(new);
        self.disturb();
        self.begin_job(0, goal, via, Duration::ZERO, false);
        self.expect(|cluster| {
            cluster.hosts[new].status().is_none().then(|| "a new server has not started".to_owned())
        })?;
        let wait = self.random.duration(Duration::ZERO, DETECTION);
        self.run_for(wait)?;
        self.operators.abandon(|_| true);
        self.begin_job(0, Goal::Remove(new), via, Duration::ZERO, false);
        self.heal()?;
        self.context.lock().without_groups = None;
        self.context.count(Count::ReplacementsCancelled);
        self.network.is_unreliable = true;
        Ok(())
    }

    /// Starts a new server with `join`, and with the same program as the others.
    fn set_up_joiner(&mut self) -> Step<usize> {
        let is_latest = self.hosts.iter().any(|host| host.is_wanted && host.options.is_latest);
        let at = self.set_up(Bootstrap::Join(self.contact_addresses()))?;
        self.hosts[at].options.is_latest = is_latest;
        Ok(at)
    }

    pub(super) fn keep_down(&mut self, at: usize, power: PowerLoss) {
        self.context.note(format!("m{} stops for a long time: {power}", at + 1));
        self.crash(at, power, Duration::ZERO);
        self.hosts[at].start_at = None;
        self.disturb();
        self.publish_addresses();
    }

    /// Returns the groups that must work without these servers. That is true of all for which the library has chosen.
    pub(super) fn groups_with_majority(&self, stopped: &[usize]) -> Vec<usize> {
        let mut groups = self.wanted_groups();
        groups.retain(|group| {
            let is_placed = *group > 0 && !self.context.plan.groups[group - 1].voters.is_empty();
            !is_placed
                || self.statuses().all(|status| {
                    status.group(*group).is_some_and(|overview| {
                        let down = stopped
                            .iter()
                            .filter(|at| overview.servers.contains(&self.hosts[**at].address()));
                        2 * down.count() < overview.servers.len()
                    })
                })
        });
        groups
    }

    /// Checks that these groups answer all kinds of requests, and that their timers run.
    pub(super) fn check_service(&mut self, groups: &[usize]) -> Step {
        let mut groups = groups.to_vec();
        groups.retain(|group| self.wanted_groups().contains(group));
        self.while_idle(|cluster| {
            cluster.probe(ProbeKind::Requests, groups.clone())?;
            cluster.probe(ProbeKind::Lease, groups)
        })
    }
}
