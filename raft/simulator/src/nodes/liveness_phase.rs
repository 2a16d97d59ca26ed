//! The end of a simulation: the faults stop, and the cluster must recover, elect a leader, answer every client, and
//! finish all work.
//!
//! At first the clients go on as before, until every member has caught up. If they stopped at once, a member that
//! cannot catch up under load would catch up without load, and the error would not be noticed. After that, the clients
//! stop.

use std::{collections::BTreeSet, io, time::Duration};

use super::{Event, GroupState, Node, NodeCluster, Step};
use crate::{
    violation::{BrokenGuarantee, Violation},
    workload::Workload,
};
use quorate::{EntryId, LogIndex, NodeId, StateMachine, internals::Applier};

/// How often the cluster is checked.
const PERIOD: Duration = Duration::from_millis(100);

impl<W: Workload> NodeCluster<W> {
    /// Ends the fault phase, and repairs everything.
    pub(super) fn begin_liveness_phase(&mut self) -> Step {
        self.is_liveness_phase = true;
        self.end_all_actions()?;
        self.in_each_group(|cluster| cluster.plan_event(cluster.now + PERIOD, Event::CheckRecovery));
        Ok(())
    }

    /// Checks whether the group has recovered. If not, it may still have time left.
    pub(super) fn poll_recovery(&mut self) -> Step {
        match self.find_unhealthy() {
            None => {
                self.check_states()?;
                self.group.is_done = true;
                let are_done = self.groups().all(|group| group.is_done);
                self.is_done = are_done;
                if self.is_done { self.check_workloads() } else { Ok(()) }
            }
            Some(what) if self.now > self.plan.fault_phase + self.plan.liveness_phase => {
                let seconds = self.plan.liveness_phase.as_secs_f64();
                let message = format!("{seconds} s after the last fault, {what}");
                Err(BrokenGuarantee::new(Violation::RECOVERY, message).into())
            }
            Some(_) => {
                self.plan_event(self.now + PERIOD, Event::CheckRecovery);
                Ok(())
            }
        }
    }

    fn find_unhealthy(&mut self) -> Option<String> {
        match self.group.state {
            GroupState::Planned => return None,
            GroupState::Removed => {
                let left = self.group.nodes.iter().find(|node| node.is_wanted())?;
                return Some(format!("{} still has data of a group that was removed", left.id));
            }
            GroupState::Exists => {}
        }
        if !self.group.is_idle {
            if let Some(what) = self.find_lagging() {
                return Some(format!("clients are still sending requests, and {what}"));
            }
            self.group.is_idle = true;
        }
        if let Some(what) = self.unfinished_action() {
            return Some(what);
        }
        let Some(leader) = self.leader() else { return Some("there is no leader".to_owned()) };
        if !self.group.clients.are_served() {
            return Some("a client was not served".to_owned());
        }
        let driver = self.group.nodes[leader].process.as_ref()?.driver()?;
        let status = driver.status().core;
        if status.membership.voters.is_joint() {
            return Some("the configuration is still joint".to_owned());
        }
        let last = status.last_index;
        let members: BTreeSet<NodeId> = status.membership.members().collect();
        let behind = members.into_iter().find_map(|member| self.describe_lag(member, last));
        behind.or_else(|| Some(format!("{} is awake although it is idle", self.find_unquiesced()?)))
    }

    fn find_lagging(&mut self) -> Option<String> {
        let Some(leader) = self.leader() else { return Some("there is no leader".to_owned()) };
        let status = self.group.nodes[leader].process.as_ref()?.driver()?.status().core;
        let goal = *self.group.goal.get_or_insert(status.hard_state.commit);
        let behind =
            |member: &NodeId| self.group.checker.applied(*member).is_none_or(|applied| applied < goal);
        let member = status.membership.members().find(behind)?;
        let applied = self.group.checker.applied(member);
        Some(format!(
            "{member} has applied its log up to {applied:?}, but {goal} was committed when the liveness phase began"
        ))
    }

    pub(super) fn describe_lag(&self, member: NodeId, last: LogIndex) -> Option<String> {
        let node = self.group.nodes.iter().find(|node| node.id == member)?;
        let Some(process) = &node.process else { return Some(format!("{member} is not running")) };
        let applied = self.group.checker.applied(member);
        if applied != Some(last) || !process.machine.in_progress.is_empty() {
            return Some(format!(
                "{member} has applied its log up to {applied:?}, and the last entry is {last}"
            ));
        }
        None
    }

    /// Checks that all members of the current group have the same state.
    fn check_states(&mut self) -> Step {
        let Some(leader) = self.leader() else { return Ok(()) };
        let Some(process) = &self.group.nodes[leader].process else { return Ok(()) };
        let Some(driver) = process.driver() else { return Ok(()) };
        let members: BTreeSet<NodeId> = driver.status().core.membership.members().collect();
        let mut first: Option<(NodeId, Vec<u8>)> = None;
        let last = self.group.checker.last_committed();
        for node in self.group.nodes.iter_mut().filter(|node| members.contains(&node.id)) {
            let Some(process) = &mut node.process else { continue };
            let state = state_of(&mut process.applier, last).map_err(|error| {
                BrokenGuarantee::new("creation of snapshots", error.to_string()).at(node.id)
            })?;
            match &first {
                Some((other, known)) if *known != state => {
                    let message = format!("its state differs from that of {other}");
                    return Err(BrokenGuarantee::new(Violation::EQUAL_STATES, message).at(node.id));
                }
                Some(_) => {}
                None => first = Some((node.id, state)),
            }
        }
        self.group.checker.check_end(&members)?;
        Ok(())
    }

    /// Checks what the workloads require at the end. Workloads of several groups may compare what they have seen, so
    /// this happens after all groups have finished.
    fn check_workloads(&mut self) -> Step {
        for number in 0..self.others.len() {
            self.select_group(number);
            let group = &mut *self.group;
            // A group that has finished earlier may be electing another leader now, so this does not ask the leader.
            let applied = |node: &&Node<W::Machine>| group.checker.applied(node.id);
            let running = group.nodes.iter().filter(|node| node.process.is_some());
            let Some(process) = running.max_by_key(applied).and_then(|node| node.process.as_ref()) else {
                continue;
            };
            let checked = group.clients.workload.check_end(process.applier.state_machine());
            checked.map_err(|what| BrokenGuarantee::new("the workload's end", what))?;
        }
        Ok(())
    }
}

/// Returns the state as a snapshot contains it.
fn state_of(applier: &mut Applier<impl StateMachine>, last: EntryId) -> io::Result<Vec<u8>> {
    let (copy, mut state) = (applier.copy(last).map_err(io::Error::other)?, Vec::new());
    copy(&mut state)?;
    Ok(state)
}
