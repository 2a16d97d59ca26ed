//! A group: its nodes on some of the machines, its clients, and its checker.
//!
//! The cluster works with one group at a time. What happens to a machine happens to the nodes of all groups on it, so in
//! that case the cluster goes through all groups.

use super::{Node, NodeCluster, clients::Clients};
use crate::{
    checker::Checker,
    counts::Count,
    nodes::actions::Operators,
    plan::{Action, Plan, Planned},
    workload::Workload,
};
use quorate::{GroupId, LogIndex, Membership};

/// Makes the seeds of the groups different, so that they do not all do the same.
const APART: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether a group exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GroupState {
    /// It will be created later.
    Planned,
    Exists,
    /// It was removed. Some machines may not know this yet.
    Removed,
}

/// A Raft group on the machines. A plan without further groups has one, with number 0.
pub(crate) struct Group<W: Workload> {
    pub(crate) number: usize,
    pub(crate) state: GroupState,
    pub(crate) initial_members: Membership,
    /// Its node on each machine, in the order of the machines.
    pub(crate) nodes: Vec<Node<W::Machine>>,
    pub(crate) checker: Checker,
    pub(crate) operators: Operators,
    /// The node whose log was damaged, until it is started and has detected it.
    pub(crate) damaged: Option<usize>,
    pub(super) clients: Clients<W>,
    /// Whether a thread waits for leadership on each node. Such a group never quiesces, because guards need
    /// heartbeats.
    pub(super) keeps_guard: bool,
    /// Whether anything has happened that progress depends on, since progress was last checked.
    pub(super) is_disturbed: bool,
    /// What every member must have applied after the fault phase before the clients stop. It is everything that was
    /// committed when the fault phase ended.
    pub(super) goal: Option<LogIndex>,
    /// Whether each client stops after its next successful request.
    pub(super) is_idle: bool,
    /// Whether the group has recovered after the fault phase.
    pub(super) is_done: bool,
}

impl<W: Workload> Group<W> {
    /// Creates a group without nodes.
    pub(super) fn new(plan: &Plan, number: usize, workload: W) -> Self {
        let (initial_members, clients, keeps_guard) =
            match number.checked_sub(1).and_then(|further| plan.groups.get(further)) {
                Some(group) => (group.initial_members(), group.clients, group.keeps_guard),
                None => (plan.initial_members(), plan.clients.count, true),
            };
        Self {
            number,
            state: if number == 0 { GroupState::Exists } else { GroupState::Planned },
            nodes: Vec::new(),
            checker: Checker::new(plan, initial_members.clone()),
            initial_members,
            operators: Operators::default(),
            damaged: None,
            clients: Clients::new(workload, seed_of(plan, number), clients),
            keeps_guard,
            is_disturbed: false,
            goal: None,
            is_idle: false,
            is_done: false,
        }
    }

    /// Returns whether its clients take long breaks, in which it may quiesce.
    pub(super) fn takes_breaks(&self, plan: &Plan) -> bool {
        self.number.checked_sub(1).is_some_and(|further| !plan.groups[further].is_needed)
    }

    /// Returns the id of the group in the logs.
    pub(crate) fn id(&self) -> GroupId {
        GroupId(u32::try_from(self.number).unwrap_or(u32::MAX))
    }
}

/// Returns the seed for the random numbers of a group.
pub(super) fn seed_of(plan: &Plan, number: usize) -> u64 {
    plan.seed.wrapping_add(APART.wrapping_mul(number as u64))
}

impl<W: Workload> NodeCluster<W> {
    /// Makes this group the current one.
    pub(crate) fn select_group(&mut self, number: usize) {
        let Some(next) = self.others.get_mut(number).and_then(Option::take) else { return };
        let before = std::mem::replace(&mut self.group, next);
        let place = before.number;
        self.others[place] = Some(before);
        self.trace.select_group(number);
    }

    /// Calls `act` for every group.
    pub(crate) fn in_each_group(&mut self, mut act: impl FnMut(&mut Self)) {
        let present = self.group.number;
        for number in 0..self.others.len() {
            self.select_group(number);
            act(self);
        }
        self.select_group(present);
    }

    /// Returns all groups, beginning with the current one.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group<W>> {
        std::iter::once(&*self.group).chain(self.others.iter().flatten().map(|group| &**group))
    }

    /// Creates all groups except the first, if the workload has something for them to do. Groups that begin later have
    /// no nodes yet.
    pub(super) fn set_up_further_groups(&mut self) {
        for number in 1..=self.plan.groups.len() {
            let workload = self.group.clients.workload.for_another_group();
            assert!(
                workload.is_some() || !self.plan.groups[number - 1].is_needed,
                "a simulation with `groups` needs a workload with `for_another_group`, and this one returns `None`"
            );
            let Some(workload) = workload else { return };
            let mut group = Group::new(&self.plan, number, workload);
            group.nodes = self.group.nodes.iter().map(|node| Node::absent(node.id)).collect();
            self.others.push(Some(Box::new(group)));
            self.counts.count(Count::Groups);
            let begins = |planned: &Planned| planned.group == number && planned.action == Action::CreateGroup;
            if !self.plan.actions.iter().any(begins) {
                self.select_group(number);
                self.set_up_group();
                self.select_group(0);
            }
        }
    }

    /// Creates the nodes of the current group. Returns their machines.
    pub(crate) fn set_up_group(&mut self) -> Vec<usize> {
        self.group.state = GroupState::Exists;
        let initial_members = self.group.initial_members.clone();
        initial_members.members().map(|id| self.set_up(id, initial_members.clone())).collect()
    }

    /// Returns whether the process of a machine is running.
    pub(crate) fn is_up(&self, at: usize) -> bool {
        self.groups().any(|group| group.nodes.get(at).is_some_and(|node| node.process.is_some()))
    }

    /// Returns whether the current group's node is running there, and is not paused.
    pub(crate) fn runs(&self, at: usize) -> bool {
        self.group.nodes[at].process.is_some() && !self.machines[at].is_paused
    }
}
