//! A prospective voter fails while catching up, often while another member is down.

use std::time::Duration;

use quorate::{GroupId, NodeId, consensus::LogIndex};

use super::{
    faults::inject,
    outage::{check_service, set_up_joiner},
    slowness::{LARGE_BYTES, store},
};
use crate::{
    cluster::ServerCluster,
    context::{Step, TICK, require},
    operators::Goal,
    os::Process,
    plan::{Fault, PowerLoss, Target, Via},
    servers::injector::UNTIL_ENDED,
};

/// A server that is joining, or being promoted.
pub(crate) struct Joiner {
    host: usize,
    node: NodeId,
    /// The host of the existing member that is kept down meanwhile, if any.
    down: Option<usize>,
    /// For each group, the commit index before the joiner started. The joiner must apply up to these indexes
    /// before it becomes a voter.
    targets: Vec<(GroupId, LogIndex)>,
    /// The admin process that promotes the server, if it is a read replica.
    operator: Option<Process>,
}

impl Joiner {
    /// Starts a join or a promotion, and slows the server's catch-up with the fault `delay`.
    pub(crate) fn start(
        cluster: &mut ServerCluster,
        is_promoted: bool,
        down: Option<Target>,
        delay: Fault,
    ) -> Step<Self> {
        cluster.heal()?;
        let voters = cluster.hosts.voters().len();
        require(voters >= 2, "a cluster of two voters cannot tolerate a failure")?;
        let down = match down {
            Some(target) if voters >= 3 => Some(cluster.hosts.resolve(0, target)?),
            _ => None,
        };
        let host = set_up_joiner(&mut cluster.hosts)?;
        cluster.hosts[host].options.is_learner = is_promoted;
        cluster.hosts.disturb();
        if is_promoted {
            cluster.heal()?;
        } else {
            cluster.hosts[host].start_at = None;
        }
        cluster.hosts.add_fault(host, delay, UNTIL_ENDED);
        store(cluster, LARGE_BYTES)?;
        let mut groups = vec![GroupId::MAIN];
        if is_promoted {
            // A read replica replicates every group, so it must catch up in the named groups too.
            let named = cluster.hosts.groups_with_majority(down.as_slice());
            groups.extend(named.into_iter().filter_map(|group| cluster.context.lock().groups[group].id));
        }
        let targets = groups.into_iter().map(|id| (id, cluster.context.lock().checker.commit(id))).collect();
        if let Some(down) = down {
            cluster.hosts.keep_down(down, PowerLoss::None);
        }
        cluster.hosts[host].start_at = Some(cluster.now());
        cluster.expect(|cluster| {
            cluster.hosts[host].status().is_none().then(|| "a new server has not started".to_owned())
        })?;
        let node = cluster.hosts[host].status().map(|status| status.node).unwrap_or_default();
        let promote = move |admin: quorate::admin::Admin| admin.promote(node.to_string()).wait(UNTIL_ENDED);
        let operator = if is_promoted {
            let (process, _task) = cluster.operators.start_admin(&cluster.hosts, promote);
            Some(process)
        } else {
            None
        };
        Ok(Self { host, node, down, targets, operator })
    }

    /// Injects the fault `end` into the joiner. The other servers must still remove it and serve clients.
    pub(crate) fn lose(mut self, cluster: &mut ServerCluster, after: Duration, end: Fault) -> Step {
        self.watch(cluster, after, |_| false)?;
        inject(cluster, 0, Target::Machine(self.host as u64 + 1), end, UNTIL_ENDED)?;
        self.watch(cluster, Duration::from_secs(2), |_| false)?;
        if let Some(operator) = &self.operator {
            operator.kill();
        }
        let removal = Goal::Remove(self.host);
        cluster.operators.begin_job(&mut cluster.hosts, 0, removal, Via::Admin, Duration::ZERO, false);
        let host = self.host;
        self.watch(cluster, cluster.context.plan.liveness_phase, |cluster| !cluster.hosts[host].is_wanted)?;
        cluster.expect(|cluster| cluster.operators.unfinished())?;
        cluster.hosts[host].downtime = None;
        cluster.hosts.end_faults();
        store(cluster, 0)?;
        check_service(cluster, &cluster.hosts.groups_with_majority(self.down.as_slice()))?;
        cluster.heal()
    }

    /// Runs until `is_done` returns true or `limit` elapses, checking that the joiner catches up before it
    /// becomes a voter.
    fn watch(
        &mut self,
        cluster: &mut ServerCluster,
        limit: Duration,
        is_done: impl Fn(&ServerCluster) -> bool,
    ) -> Step {
        let end = cluster.now() + limit;
        while cluster.now() < end && !is_done(cluster) {
            let has_vote = cluster.context.lock().checker.has_got_vote(self.node);
            let lacks =
                |(group, target): &&_| cluster.context.lock().checker.applied(self.host, *group) < *target;
            if has_vote && let Some((group, target)) = self.targets.iter().find(lacks) {
                let message =
                    format!("{} became a voter before applying entry {target} of {group}", self.node);
                return Err(cluster.context.violate(0, "catch-up before promotion", message));
            }
            // The joiner legitimately became a voter. Restart the stopped member, because the cluster need
            // not survive losing two voters.
            if has_vote && let Some(down) = self.down.take() {
                cluster.hosts[down].start_at = Some(cluster.now());
            }
            cluster.run_for(TICK)?;
        }
        Ok(())
    }
}
