//! Waits until the cluster is as the operators want it, and until its replicas agree.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::ServerCluster;
use crate::{
    commands::{LATEST, View},
    context::{Step, name_of, names, require},
    corruption::copies::Item,
    servers::{
        hosts::{Directory, Host, Hosts},
        program::{STATUS_INTERVAL, Status},
    },
};

/// How long an action waits for the cluster to settle before it is skipped.
const SETTLE_WAIT: Duration = Duration::from_secs(8);

impl ServerCluster {
    /// Waits up to [`SETTLE_WAIT`] for the cluster to settle, and skips the action if it does not.
    pub fn await_settled(&mut self) -> Step {
        let is_settled =
            self.run_until(SETTLE_WAIT, |cluster| cluster.context.lock().settled_since.is_some())?;
        require(is_settled, "the cluster has not settled")
    }

    /// Describes the first difference between the cluster's actual and desired state, if there is one.
    pub fn why_unsettled(&self) -> Option<String> {
        if let Some(unfinished) = self
            .operators
            .unfinished()
            .or_else(|| self.extra_operator.as_ref()?.borrow().unfinished(&self.hosts))
        {
            return Some(unfinished);
        }
        let fresh_since = self.hosts.last_action.max(self.now().saturating_sub(2 * STATUS_INTERVAL));
        let mut members = BTreeMap::new();
        let mut statuses = Vec::new();
        for at in self.hosts.wanted() {
            let Some(status) = self.hosts[at].status().filter(|status| status.at > fresh_since) else {
                return Some(format!("the server on {} has not started", names::server(at)));
            };
            members.insert(status.node, self.hosts[at].address());
            statuses.push((at, status));
        }
        let nodes = |is_learner: bool| -> BTreeSet<_> {
            let found = statuses.iter().filter(|(at, _)| self.hosts[*at].options.is_learner == is_learner);
            found.map(|(_, status)| status.node).collect()
        };
        let voters = nodes(false);
        let learners = nodes(true);
        statuses.iter().find_map(|(at, status)| {
            let trouble = if status.leader.is_none() {
                "no leader".to_owned()
            } else if status.is_full {
                "a full disk".to_owned()
            } else if status.is_changing {
                "an unfinished membership change".to_owned()
            } else if status.addresses != members || status.voters != voters || status.learners != learners {
                format!(
                    "servers {:?} and voters {:?} instead of {members:?} and {voters:?}",
                    status.addresses, status.voters
                )
            } else if status.has_vote && learners.contains(&status.node) {
                "a group in which it votes, although it is a read replica".to_owned()
            } else {
                (1..=self.context.plan.groups.len())
                    .find_map(|group| why_group_unsettled(&self.hosts, group, status))?
            };
            Some(format!("{} reports {trouble}", names::server(*at)))
        })
    }

    /// Waits until all replicas of each group have the same state, and checks it against the client history.
    pub fn converge(&mut self) -> Step {
        let was_idle = std::mem::replace(&mut self.context.lock().is_idle, true);
        self.expect(|cluster| {
            for running in cluster.hosts.iter().filter_map(|host| host.running.as_ref()) {
                running.output.lock().wants_positions = true;
            }
            if let Some(trouble) = cluster.why_unsettled() {
                return Some(trouble);
            }
            let groups = cluster.context.wanted_groups();
            groups.into_iter().find_map(|group| why_diverged(&cluster.hosts, group))
        })?;
        for running in self.hosts.iter().filter_map(|host| host.running.as_ref()) {
            let mut output = running.output.lock();
            output.wants_positions = false;
            for group in self.context.wanted_groups() {
                let Some(sample) = output.samples.get(&group).and_then(|samples| samples.front()) else {
                    continue;
                };
                let checked = self.context.lock().groups[group].history.check_end(&sample.contents.positions);
                self.context.report(group, checked);
            }
        }
        for host in self.hosts.iter_mut().filter(|host| host.directory == Directory::Restored) {
            if let Some(status) = host.status() {
                host.directory = Directory::Of(status.node);
            }
        }
        self.context.lock().is_idle = was_idle;
        self.tick()
    }

    pub(super) fn tick_settled(&mut self) {
        for group in 1..=self.context.plan.groups.len() {
            // A removed group can reappear: a server that was starting it during the removal may recreate it,
            // or a backup may restore it.
            let ids: Vec<_> =
                self.hosts.statuses().filter_map(|status| Some(status.group(group)?.id)).collect();
            let is_back = {
                let state = &mut self.context.lock().groups[group];
                state.id = ids.iter().max().copied();
                !state.is_wanted && ids.iter().any(|id| state.removed.last() < Some(id))
            };
            if is_back && !self.operators.is_removing_group(group) {
                self.context.want_group(group);
            }
        }
        let now = self.now();
        let is_settled = self.why_unsettled().is_none();
        let mut shared = self.context.lock();
        if is_settled {
            shared.settled_since.get_or_insert(now);
            self.hosts.was_settled = true;
            self.hosts.is_reconfiguring = false;
            self.hosts.lost_data_at = None;
        } else {
            shared.settled_since = None;
        }
    }

    /// Waits until no entry or snapshot is corrupt. All servers must be running, with no active faults.
    pub fn await_repairs(&mut self) -> Step {
        // A server may have been killed between rewriting a record and fsyncing it. After a restart it sees no
        // corruption and leaves the page unsynced, so simulate the kernel's writeback.
        for (at, _) in self.repairs.corrupt.iter().filter(|(_, item)| *item == Item::Copy) {
            let disk = self.hosts[*at].machine.disk();
            for path in &disk.corrupt_files() {
                let _ignored = disk.write_back(path);
            }
        }
        self.repairs.check_copies(&mut self.hosts);
        self.expect(|cluster| match cluster.repairs.corrupt.first() {
            Some((at, item)) => Some(format!("{} has not repaired {item:?}", names::server(*at))),
            None => cluster.why_unsettled(),
        })
    }
}

/// Describes how a named group in a server's `status` differs from what the operators want, if it does.
fn why_group_unsettled(hosts: &Hosts, group: usize, status: &Status) -> Option<String> {
    let state = &hosts.context.lock().groups[group];
    let Some(overview) = status.group(group) else {
        return if state.is_wanted { Some(format!("no group {}", name_of(group))) } else { None };
    };
    let is_placed = !hosts.context.plan.groups[group - 1].voters.is_empty();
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
    if is_settled {
        return None;
    }
    Some(format!("{overview:?} (started groups: {:?})", status.started))
}

/// Describes a replica that is missing a command or a version upgrade, if there is one.
fn why_diverged(hosts: &Hosts, group: usize) -> Option<String> {
    let (incarnation, latest) = {
        let state = &hosts.context.lock().groups[group];
        (state.incarnation, state.history.latest)
    };
    let is_upgraded = hosts.iter().all(|host| !host.is_wanted || host.options.is_latest);
    let servers: Option<BTreeSet<_>> =
        hosts.statuses().find_map(|status| Some(status.group(group)?.servers.iter().cloned().collect()));
    let name = name_of(group);
    let mut first: Option<View> = None;
    hosts.wanted().into_iter().find_map(|at| {
        let host: &Host = &hosts[at];
        let has_replica = host.options.is_learner
            || servers.as_ref().is_none_or(|servers| servers.contains(&host.address()));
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
        if is_right {
            return None;
        }
        let view = sample.map(|sample| &sample.contents.view);
        Some(format!(
            "{} has {view:?} in group {name} on {servers:?}; clients saw position {latest}, and \
             another replica has {first:?}",
            names::server(at)
        ))
    })
}
