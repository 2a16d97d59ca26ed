//! Several nodes and the network between them.

use quorate_consensus::{
    Config, EntryId, Envelope, HardState, LogIndex, MemStorage, Membership, NodeId, Progress, Proposed,
    RawNode, ReadId, StateRole, Status, StepError, Storage, Term,
};

use crate::{IoMode, Network, Node, command, kind, log_of};

/// A cluster of nodes with ids from 1. Nothing happens unless the test calls for it.
pub struct Cluster {
    pub(crate) nodes: Vec<Node>,
    /// The network between them.
    pub network: Network,
    /// Messages of these kinds are lost when they are sent.
    pub(crate) lost_kinds: Vec<&'static str>,
    /// The errors with which nodes rejected messages, in order.
    pub rejected: Vec<StepError>,
}

impl Cluster {
    /// A cluster that is still sending messages after this many turns is assumed to be livelocked.
    const TURNS_MAX: usize = 20_000;

    /// Creates `count` voters with empty logs.
    #[must_use]
    pub fn of(count: u64) -> Self {
        Self::with_config(count, |_| {})
    }

    /// Creates `count` voters with empty logs. `change` can modify the configuration of each.
    pub fn with_config(count: u64, change: impl FnMut(&mut Config)) -> Self {
        Self::build(&Membership::of_voters((1..=count).map(NodeId)), 0, change, |_, _| {})
    }

    /// Creates voters with these logs, beginning with node 1. Each log is given as the terms of its entries. The term
    /// of each node is that of its last entry.
    #[must_use]
    pub fn with_logs(logs: &[&[u64]]) -> Self {
        Self::with_logs_and_config(logs, |_| {})
    }

    /// Like [`with_logs`](Self::with_logs), but `change` can modify each node's configuration.
    pub fn with_logs_and_config(logs: &[&[u64]], change: impl FnMut(&mut Config)) -> Self {
        let voters = (1_u64..).zip(logs).map(|(id, _)| NodeId(id));
        Self::build(&Membership::of_voters(voters), 0, change, |disk, position| {
            disk.append(&log_of(logs[position])).expect("a log from 1 on");
            let term = Term(logs[position].last().copied().unwrap_or_default());
            disk.set_hard_state(HardState { term, ..HardState::default() });
        })
    }

    /// Creates voters and learners with empty logs. The learners have the highest ids.
    #[must_use]
    pub fn with_learners(voters: u64, learners: u64) -> Self {
        let mut membership = Membership::of_voters((1..=voters).map(NodeId));
        membership.learners = (voters + 1..=voters + learners).map(NodeId).collect();
        Self::build(&membership, 0, |_| {}, |_, _| {})
    }

    /// Creates the members, and `spares` nodes that know them but are not members yet.
    pub(crate) fn build(
        membership: &Membership,
        spares: u64,
        mut change: impl FnMut(&mut Config),
        fill: impl Fn(&MemStorage, usize),
    ) -> Self {
        let count = membership.members().count() as u64 + spares;
        let node = |(position, id): (usize, u64)| {
            let disk = MemStorage::with_membership(membership.clone());
            fill(&disk, position);
            let mut config = Config::new(NodeId(id));
            change(&mut config);
            Node::new(config, disk, IoMode::AtOnce)
        };
        Self::from_nodes((1..=count).enumerate().map(node).collect())
    }

    /// Creates a cluster of these nodes, whose ids must be 1, 2, 3 and so on.
    #[must_use]
    pub fn from_nodes(nodes: Vec<Node>) -> Self {
        Self { nodes, network: Network::default(), lost_kinds: Vec::new(), rejected: Vec::new() }
    }

    /// Gives the nodes of a new cluster other seeds. `seed_of` maps a node's id to its seed.
    #[must_use]
    pub fn with_seeds(mut self, seed_of: impl Fn(u64) -> u64) -> Self {
        self.nodes = self.nodes.into_iter().zip(1..).map(|(node, id)| node.with_seed(seed_of(id))).collect();
        self
    }

    /// Returns one node.
    pub fn node(&mut self, id: u64) -> &mut Node {
        let position = usize::try_from(id).expect("a small number") - 1;
        &mut self.nodes[position]
    }

    pub(crate) fn at(&self, id: u64) -> &Node {
        &self.nodes[usize::try_from(id).expect("a small number") - 1]
    }

    /// Returns the ids of the nodes.
    #[must_use]
    pub fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64
    }

    /// Returns the status of a node.
    #[must_use]
    pub fn status(&self, id: u64) -> Status {
        self.at(id).status()
    }

    /// Returns a node's term.
    #[must_use]
    pub fn term(&self, id: u64) -> u64 {
        self.status(id).hard_state.term.0
    }

    /// Returns a node's commit index.
    #[must_use]
    pub fn committed(&self, id: u64) -> u64 {
        self.status(id).hard_state.commit.0
    }

    /// Returns a node's role.
    #[must_use]
    pub fn role(&self, id: u64) -> StateRole {
        self.status(id).role
    }

    /// Returns whether a node is a leader.
    #[must_use]
    pub fn leads(&self, id: u64) -> bool {
        self.at(id).leads()
    }

    /// Returns the leader. If there are several, returns the one with the latest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.ids().filter(|id| self.leads(*id)).max_by_key(|id| self.term(*id))
    }

    /// Returns the commands that a node applied since its last start, oldest first.
    #[must_use]
    pub fn applied(&self, id: u64) -> Vec<String> {
        self.at(id).machine.commands()
    }

    /// Returns the terms of the entries on a node's disk, oldest first.
    ///
    /// # Panics
    /// Panics if the disk is inconsistent.
    #[must_use]
    pub fn terms(&self, id: u64) -> Vec<u64> {
        let disk = self.at(id).disk();
        let (first, last) = (disk.first_index().unwrap(), disk.last_index().unwrap());
        (first.0..=last.0).map(|index| disk.term(LogIndex(index)).unwrap().0).collect()
    }

    /// Returns the last entry on a node's disk.
    ///
    /// # Panics
    /// Panics if the disk is inconsistent.
    #[must_use]
    pub fn last_on_disk(&self, id: u64) -> EntryId {
        let disk = self.at(id).disk();
        let index = disk.last_index().unwrap();
        EntryId { term: disk.term(index).unwrap(), index }
    }

    /// Makes a call to the node, and then handles its `Ready`s.
    pub fn on<T>(&mut self, id: u64, call: impl FnOnce(&mut RawNode) -> T) -> T {
        let result = call(self.node(id).raw());
        self.process(id);
        result
    }

    /// Handles the `Ready`s of a node until there are no more. Its messages are on the network afterwards.
    ///
    /// # Panics
    /// Panics if this never ends.
    pub fn process(&mut self, id: u64) {
        for _ in 0..Self::TURNS_MAX {
            let Some(mut sent) = self.node(id).take_ready(|_| {}) else { return };
            sent.retain(|message| !self.lost_kinds.contains(&kind(message)));
            self.network.send(sent);
        }
        panic!("n{id} always has a Ready: it would spin");
    }

    /// Passes one message to its receiver, without the network.
    pub fn step(&mut self, message: Envelope) {
        let to = message.to.0;
        if self.ids().contains(&to)
            && self.at(to).is_up()
            && let Err(error) = self.on(to, |raw| raw.step(message))
        {
            self.rejected.push(error);
        }
    }

    /// Delivers the messages on the network for which `which` returns true, oldest first, but not the answers to them.
    pub fn deliver(&mut self, which: impl FnMut(&Envelope) -> bool) -> usize {
        let messages = self.network.take(which);
        let count = messages.len();
        messages.into_iter().for_each(|message| self.step(message));
        count
    }

    /// Delivers all messages and the answers to them, until there are no more.
    ///
    /// # Panics
    /// Panics if this never ends.
    pub fn settle(&mut self) {
        for id in self.ids() {
            self.process(id);
        }
        for _ in 0..Self::TURNS_MAX {
            let Some(message) = self.network.in_flight.pop_front() else { return };
            self.step(message);
        }
        panic!("the nodes never stop talking: {:?}", self.network.in_flight.front());
    }

    /// Makes a node campaign, and delivers all messages.
    ///
    /// # Panics
    /// Panics if it is not elected.
    pub fn elect(&mut self, id: u64) {
        self.on(id, RawNode::campaign).expect("it may stand");
        self.settle();
        assert!(self.leads(id), "n{id} should lead, but is a {}", self.role(id));
    }

    /// Proposes a command at a node. The messages are on the network afterwards.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn propose(&mut self, id: u64, text: &str) -> Proposed {
        self.on(id, |raw| raw.propose(command(text))).expect("the proposal is taken")
    }

    /// Begins a read at a node.
    ///
    /// # Panics
    /// Panics if the node rejects the request.
    pub fn read(&mut self, id: u64) -> ReadId {
        self.on(id, RawNode::read_index).expect("the read is taken")
    }

    /// Advances the clock of one node by this number of ticks, and delivers nothing.
    pub fn tick(&mut self, id: u64, ticks: u32) {
        (0..ticks).for_each(|_| self.on(id, RawNode::tick));
    }

    /// Advances all clocks by this number of ticks, and delivers all messages after each of them.
    pub fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for id in self.ids() {
                if self.at(id).is_up() {
                    self.tick(id, 1);
                }
            }
            self.settle();
        }
    }

    /// Removes all messages from the network, and returns them as text, with one line for each.
    pub fn take_sent(&mut self) -> Vec<String> {
        self.network.take(|_| true).iter().map(ToString::to_string).collect()
    }

    /// Returns what the leader knows about a follower.
    ///
    /// # Panics
    /// Panics if it is not a follower of this leader.
    #[must_use]
    pub fn progress(&self, leader: u64, follower: u64) -> Progress {
        let all = self.status(leader).progress;
        let (_, progress) =
            all.into_iter().find(|(id, _)| id.0 == follower).expect("a follower of the leader");
        progress
    }

    /// Checks that all running nodes have applied the same commands.
    ///
    /// # Panics
    /// Panics if they have not.
    pub fn assert_agreement(&self) {
        let up: Vec<_> = self.nodes.iter().filter(|node| node.is_up()).collect();
        for pair in up.windows(2) {
            let of = |node: &Node| (node.machine.last(), node.machine.digest());
            assert_eq!(of(pair[0]), of(pair[1]), "{} and {} differ", pair[0].id(), pair[1].id());
        }
    }
}
