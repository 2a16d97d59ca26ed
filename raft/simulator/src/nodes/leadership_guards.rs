//! Work that only the leader may do: on every node a thread waits for leadership, and then writes to a resource that
//! all nodes share.

use std::time::Duration;

use super::{NodeCluster, Step};
use crate::{
    checker::StartedGuard,
    random::Random,
    violation::BrokenGuarantee,
    workload::{Leadership, Workload},
};
use quorate::{
    FencingToken, NodeId, StateMachine as _, StateRole, Term,
    internals::{GuardChange, GuardReader},
};

/// How long a write takes to reach the resource. The thread does not check the guard again in this time.
const WRITING: Duration = Duration::from_millis(10);
/// The same for one write in ten, because its thread was suspended or its message was slow.
const DELAYED_WRITE: Duration = Duration::from_secs(3);

/// The thread that waits for leadership on one node.
pub(super) struct LeaderOnly {
    reader: GuardReader,
    /// The term that the node leads, and the token that it writes with.
    leadership: Option<(Term, FencingToken)>,
    /// The epoch of the node's state when the node was last not a leader.
    epoch_before: u64,
    /// A write that was sent to the resource, and when it arrives.
    write: Option<(Term, FencingToken, Duration)>,
    random: Random,
}

impl LeaderOnly {
    pub(super) fn new(seed: u64) -> Self {
        let random = Random::new(seed, "leader only");
        Self { reader: GuardReader::default(), leadership: None, epoch_before: 0, write: None, random }
    }

    fn begin_write(&mut self, now: Duration) {
        if let (Some((term, token)), None) = (self.leadership, &self.write) {
            let longest = if self.random.per_mille(100) { DELAYED_WRITE } else { WRITING };
            self.write = Some((term, token, now + self.random.duration(Duration::ZERO, longest)));
        }
    }
}

impl<W: Workload> NodeCluster<W> {
    /// Lets the thread of a node do its work after a turn of the node's loop.
    pub(super) fn work_as_leader(&mut self, at: usize) -> Step {
        let now = self.now;
        let id = self.group.nodes[at].id;
        self.finish_write_of_leader(at).map_err(|broken| broken.at(id))?;
        let shown = self.machines[at].clock.shows(now);
        loop {
            let Some(process) = &mut self.group.nodes[at].process else { return Ok(()) };
            let Some(main_loop) = &process.main_loop else { return Ok(()) };
            let raw = main_loop.driver().raw();
            let term = (raw.role() == StateRole::Leader).then(|| raw.hard_state().term);
            if term.is_none() {
                process.leader_only.epoch_before = process.applier.state_machine().epoch();
            }
            let Some(change) = process.leader_only.reader.next(main_loop.driver().guard(), shown) else {
                process.leader_only.begin_write(now);
                let LeaderOnly { leadership, random, .. } = &mut process.leader_only;
                if let Some((_, token)) = *leadership {
                    let workload = &mut self.group.clients.workload;
                    workload.on_leadership(id, now, Leadership::Held(token), random);
                }
                return Ok(());
            };
            let told = match &change {
                GuardChange::Started(guard) => Leadership::Started(guard.token()),
                GuardChange::Ended(token) => Leadership::Ended(*token),
            };
            let workload = &mut self.group.clients.workload;
            workload.on_leadership(id, now, told, &mut process.leader_only.random);
            let seen = match change {
                GuardChange::Ended(token) => {
                    process.leader_only.leadership = None;
                    self.group.checker.on_guard_ended(id, token)
                }
                GuardChange::Started(guard) => {
                    let token = guard.token();
                    process.leader_only.leadership = term.map(|term| (term, token));
                    let epoch_before = process.leader_only.epoch_before;
                    let others = self.holders().into_iter().filter(|holder| *holder != id).collect();
                    let started = StartedGuard { token, term, epoch_before, others };
                    self.group.checker.on_guard_started(id, &started, &mut self.counts)
                }
            };
            seen.map_err(|broken| broken.at(id))?;
        }
    }

    fn finish_write_of_leader(&mut self, at: usize) -> Result<(), BrokenGuarantee> {
        let Some(process) = &mut self.group.nodes[at].process else { return Ok(()) };
        match process.leader_only.write.take_if(|(_, _, arrives)| *arrives <= self.now) {
            Some((term, token, _)) => self.group.checker.on_guarded_write(term, token, &mut self.counts),
            None => Ok(()),
        }
    }

    /// Returns the nodes that hold a guard at this moment. A node whose process is suspended counts too, because it may
    /// continue at any time.
    fn holders(&self) -> Vec<NodeId> {
        let is_holder = |(node, machine): &(&super::Node<W::Machine>, &super::Machine)| {
            let guard = node.process.as_ref().and_then(|process| process.driver()?.guard());
            guard.is_some_and(|guard| guard.is_held_at(machine.clock.shows(self.now)))
        };
        let nodes = self.group.nodes.iter().zip(&self.machines);
        nodes.filter(is_holder).map(|(node, _)| node.id).collect()
    }
}
