//! Checks that the cluster settles when nothing fails, and that clients are served whenever a majority is reachable.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    ServerCluster, Step, clients,
    hosts::{Directory, Host, RESTART_AFTER},
    ledger::{LATEST, View},
    program::{STATUS_INTERVAL, Status},
    require,
    shared::{ClientId, Probe, ProbeKind},
    workload,
};
use crate::{plan::ClientRoute, violation::Violation};

/// The guarantee that clients are served while a majority of their group is reachable.
pub(super) const PROGRESS: &str = "progress of clients";

/// The time in which all clients must complete a probe, if they have no earlier commands in progress.
const PROBE_MAX: Duration = Duration::from_secs(60);

/// How long an action waits for the cluster to settle before it is skipped.
const SETTLE_WAIT: Duration = Duration::from_secs(8);

impl ServerCluster {
    /// Ends all faults, and checks the cluster for the last time.
    pub(super) fn liveness_phase(&mut self) -> Step {
        self.context.note("the liveness phase begins");
        self.heal()?;
        self.check_repairs_last()?;
        self.context.lock().is_idle = true;
        if workload::programs::has_earlier() {
            // The next probe compares the states, which is only possible in the new version.
            self.converge()?;
        }
        if workload::exists() {
            self.probe(ProbeKind::Call, self.wanted_groups())?;
        } else {
            self.probe(ProbeKind::Requests, self.wanted_groups())?;
            let group = self.random.pick(&self.wanted_groups()).copied();
            self.probe(ProbeKind::Notification, group.into_iter().collect())?;
        }
        self.converge()?;
        self.check_skips()?;
        self.check_digests()?;
        if !workload::exists() {
            self.await_health()?;
        }
        self.check_workloads()
    }

    /// Ends all faults and installs the latest program everywhere, if any server has it. Then the cluster must settle,
    /// and repair all damage.
    pub(super) fn heal(&mut self) -> Step {
        self.end_network_faults();
        let is_latest = workload::programs::has_earlier()
            || self.hosts.iter().any(|host| host.is_wanted && host.options.is_latest);
        for at in self.wanted() {
            let (soon, host) = (self.now() + RESTART_AFTER, &mut self.hosts[at]);
            host.machine.disk().stop_failing();
            host.start_at = Some(host.start_at.map_or(soon, |start| start.min(soon)));
            host.downtime = None;
            if host.options.is_latest != is_latest {
                self.install(at, is_latest, RESTART_AFTER);
            }
        }
        self.expect(Self::why_unsettled)?;
        self.await_repairs()
    }

    /// Waits until `trouble` returns `None`. It is a violation if that takes longer than the liveness phase.
    pub(super) fn expect(&mut self, trouble: impl Fn(&Self) -> Option<String>) -> Step {
        let limit = self.context.plan.liveness_phase;
        self.run_until(limit, |cluster| trouble(cluster).is_none())?;
        trouble(self).map_or(Ok(()), |trouble| {
            Err(self.violate(0, Violation::RECOVERY, format!("{limit:?} after the last fault, {trouble}")))
        })
    }

    /// Waits a while until the cluster has settled. Skips the action if it has not.
    pub(super) fn await_settled(&mut self) -> Step {
        let is_settled =
            self.run_until(SETTLE_WAIT, |cluster| cluster.context.lock().settled_since.is_some())?;
        require(is_settled, "the cluster has not settled")
    }

    pub(super) fn wanted_groups(&self) -> Vec<usize> {
        let shared = self.context.lock();
        (0..shared.groups.len()).filter(|group| shared.groups[*group].is_wanted).collect()
    }

    pub(super) fn tick_settled(&mut self) {
        for group in 1..=self.context.plan.groups.len() {
            // A program that was starting the group during its removal has created it again, or it is from a backup.
            let ids: Vec<_> = self.statuses().filter_map(|status| Some(status.group(group)?.id)).collect();
            let is_back = {
                let state = &mut self.context.lock().groups[group];
                state.id = ids.iter().max().copied();
                !state.is_wanted && ids.iter().any(|id| state.removed.last() < Some(id))
            };
            if is_back && !self.operators.is_removing_group(group) {
                self.want_group(group);
            }
        }
        let (now, is_settled) = (self.now(), self.why_unsettled().is_none());
        let mut shared = self.context.lock();
        shared.settled_since = is_settled.then(|| shared.settled_since.unwrap_or(now));
        if is_settled {
            (self.was_settled, self.is_reconfiguring, self.lost_data_at) = (true, false, None);
        }
    }

    /// Describes the first difference between the cluster and what its operators want, if there is one.
    pub(super) fn why_unsettled(&self) -> Option<String> {
        if let Some(unfinished) = self.operators.unfinished().or_else(|| self.unhandled_failure()) {
            return Some(unfinished);
        }
        let fresh_since = self.last_action.max(self.now().saturating_sub(2 * STATUS_INTERVAL));
        let (mut members, mut statuses) = (BTreeMap::new(), Vec::new());
        for at in self.wanted() {
            let Some(status) = self.hosts[at].status().filter(|status| status.at > fresh_since) else {
                return Some(format!("the server on m{} has not started", at + 1));
            };
            members.insert(status.node, self.hosts[at].address());
            statuses.push((at, status));
        }
        let nodes = |is_learner: bool| -> BTreeSet<_> {
            let found = statuses.iter().filter(|(at, _)| self.hosts[*at].options.is_learner == is_learner);
            found.map(|(_, status)| status.node).collect()
        };
        let (voters, learners) = (nodes(false), nodes(true));
        statuses.iter().find_map(|(at, status)| {
            let trouble = if status.leader.is_none() {
                "no leader".to_owned()
            } else if status.is_changing {
                "a change of the membership that has not ended".to_owned()
            } else if status.addresses != members || status.voters != voters || status.learners != learners {
                format!(
                    "the servers {:?} and the voters {:?} instead of {members:?} and {voters:?}",
                    status.addresses, status.voters
                )
            } else if status.has_vote && learners.contains(&status.node) {
                "a group in which it votes, although it is a read replica".to_owned()
            } else {
                (1..=self.context.plan.groups.len())
                    .find_map(|group| self.why_group_unsettled(group, status))?
            };
            Some(format!("m{} knows {trouble}", at + 1))
        })
    }

    fn why_group_unsettled(&self, group: usize, status: &Status) -> Option<String> {
        let state = &self.context.lock().groups[group];
        let Some(overview) = status.group(group) else {
            return state.is_wanted.then(|| format!("no group {group}"));
        };
        let is_placed = !self.context.plan.groups[group - 1].voters.is_empty();
        let replicas_min = if is_placed { 1 } else { status.voters.len().min(3) };
        let is_voter =
            |server: &String| status.voters.iter().any(|node| status.addresses.get(node) == Some(server));
        let learners: BTreeSet<_> =
            status.learners.iter().filter_map(|node| status.addresses.get(node)).collect();
        let is_settled = state.is_wanted
            && !state.removed.contains(&overview.id)
            && status.started.get(&group) == Some(&state.incarnation)
            && !overview.is_moving
            && overview.servers.len() >= replicas_min
            && overview.servers.iter().all(is_voter)
            && learners == overview.learners.iter().collect();
        (!is_settled).then(|| format!("{overview:?}, and has started {:?}", status.started))
    }

    /// Lets all clients send requests to these groups. It is a violation if one of them is not served.
    pub(super) fn probe(&mut self, kind: ProbeKind, groups: Vec<usize>) -> Step {
        self.context.note(format!("the clients probe the groups {groups:?}: {kind:?}"));
        self.operators.expectation = None;
        self.probes += 1;
        {
            let mut shared = self.context.lock();
            shared.probe = Some(Probe { number: self.probes, kind, groups });
            shared.probe_results.clear();
        }
        let limit = PROBE_MAX + self.backlog_time();
        self.run_until(limit, |cluster| cluster.unserved().is_none())?;
        let unserved = self.unserved();
        self.context.lock().probe = None;
        unserved.map_or(Ok(()), |text| Err(self.violate(0, PROGRESS, format!("after {limit:?}, {text}"))))
    }

    /// Returns how long the commands may take that clients have abandoned. With the smallest limits, a server executes one
    /// command of a connection at a time, in up to two round trips, and reads no later request before its queue is short.
    pub(super) fn backlog_time(&self) -> Duration {
        4 * self.context.plan.network.delay_max * self.context.lock().abandoned_commands
    }

    /// Describes a client that has not completed the probe, if there is one.
    fn unserved(&self) -> Option<String> {
        let serves = |at: &usize| {
            let host = &self.hosts[*at];
            host.running.is_some()
                && host.is_established
                && self.context.lock().blocked != Some(*at)
                && !self.operators.is_removing(*at)
        };
        let hosts: Vec<_> = self.wanted().into_iter().filter(serves).map(Some).collect();
        let shared = self.context.lock();
        clients::programs(&self.context.plan).find_map(|(number, program)| {
            let hosts = if program.route == ClientRoute::Local { &hosts[..] } else { &[None] };
            hosts.iter().find_map(|host| {
                let result = shared.probe_results.get(&ClientId { number, host: *host });
                let waits_for = result.map_or(Some("an earlier request"), Option::as_deref)?;
                let place = host.map_or(String::new(), |at| format!(" on m{}", at + 1));
                Some(format!("client {number}{place} ({program:?}) still waits for {waits_for}"))
            })
        })
    }

    /// Waits until all replicas of each group have the same state, and compares that with what clients were told.
    pub(super) fn converge(&mut self) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        self.expect(|cluster| {
            let running = cluster.hosts.iter().filter_map(|host| host.running.as_ref());
            running.for_each(|running| running.output.lock().wants_positions = true);
            cluster
                .why_unsettled()
                .or_else(|| cluster.wanted_groups().into_iter().find_map(|group| cluster.why_diverged(group)))
        })?;
        for running in self.hosts.iter().filter_map(|host| host.running.as_ref()) {
            let mut output = running.output.lock();
            output.wants_positions = false;
            for group in self.wanted_groups() {
                let Some(sample) = output.samples.get(&group).and_then(|samples| samples.front()) else {
                    continue;
                };
                let checked = self.context.lock().groups[group].history.check_end(&sample.contents);
                self.context.report(group, checked);
            }
        }
        for host in self.hosts.iter_mut().filter(|host| host.directory == Directory::Restored) {
            host.directory = host.status().map_or(host.directory, |status| Directory::Of(status.node));
        }
        self.context.lock().is_idle = was_idle;
        self.tick()
    }

    /// Describes a replica that lacks a command or a version, if there is one.
    fn why_diverged(&self, group: usize) -> Option<String> {
        let (incarnation, latest) = {
            let state = &self.context.lock().groups[group];
            (state.incarnation, state.history.latest)
        };
        let is_upgraded = self.hosts.iter().all(|host| !host.is_wanted || host.options.is_latest);
        let servers: Option<BTreeSet<_>> =
            self.statuses().find_map(|status| Some(status.group(group)?.servers.iter().cloned().collect()));
        let mut first: Option<View> = None;
        self.wanted().into_iter().find_map(|at| {
            let host: &Host = &self.hosts[at];
            let has_replica = host.options.is_learner || servers.as_ref().is_none_or(|servers| servers.contains(&host.address()));
            let output = host.running.as_ref()?.output.lock();
            let sample = output.samples.get(&group).and_then(|samples| samples.front());
            let is_right = match sample.filter(|sample| sample.incarnation == incarnation) {
                Some(sample) => {
                    let view = &sample.contents.view;
                    has_replica
                        && view.position >= latest
                        && sample.contents.positions.len() as u64 == view.position
                        && (!is_upgraded || view.upgrades + 1 == LATEST)
                        && first.get_or_insert_with(|| view.clone()) == view
                }
                None => !has_replica && sample.is_none(),
            };
            let view = sample.map(|sample| &sample.contents.view);
            (!is_right).then(|| {
                format!("m{} has {view:?} in group {group} of {servers:?}; clients saw {latest}, and another has {first:?}", at + 1)
            })
        })
    }
}
