//! The liveness phase: faults stop, and the cluster must converge.

use harness::Node;
use quorate_consensus::{
    ChangeStep, ConfChange, Envelope, Membership, Message, NodeId, Proposed, RawNode, Status,
};
use rand::seq::SliceRandom as _;

use crate::world::World;

impl World {
    /// Allows for many election timeouts, because some elections end in split votes.
    const TICKS_MAX: u32 = 400;
    /// Far more messages than one tick needs, not counting those left over from the fault phase.
    const MESSAGES_MAX: usize = 5_000;

    /// Ends all faults and waits for agreement.
    pub(crate) fn calm_down(&mut self) {
        self.note("calm");
        self.network.heal();
        for at in 0..self.nodes.len() {
            if self.standstill[at] > 0 {
                self.standstill[at] = 1;
            }
            if !self.nodes[at].is_up() {
                self.restart(at);
            }
        }
        self.wake();
        self.wait_for("a leader of its own membership", |world| world.leader());
        self.stop_removed_nodes();
        self.wait_for("no joint configuration", |world| world.is_out_of_joint());
        self.remove_leader();
        // These changes may have removed more nodes.
        self.stop_removed_nodes();
        // Committing a new entry forces all earlier ones to be resolved.
        let proposed = self.wait_for("a proposal to be taken", |world| {
            let at = world.leader()?;
            match world.propose(at, 1) {
                Some(Proposed::Appended(id)) => Some(id),
                Some(Proposed::Forwarded(_)) | None => None,
            }
        });
        self.wait_for("agreement", |world| {
            let first = &world.members().next()?.machine;
            let agrees = |node: &Node| {
                node.machine.index() >= proposed.index
                    && node.machine.index() == node.status().last_index
                    && (node.machine.last(), node.machine.digest()) == (first.last(), first.digest())
            };
            world.members().all(agrees).then_some(())
        });
        self.expect_followers_to_keep_up();
        // Every accepted request must complete or time out.
        self.wait_for("every read, forward and transfer to end", |world| {
            let nobody_waits = world.clients.nobody_waits() && world.reads.nobody_waits();
            (nobody_waits && world.leader_transfers.all_ended()).then_some(())
        });
        self.expect_reordering_to_drop_nothing();
        self.expect_lost_requests_to_be_retried();
        self.oracle.check_end(self.members());
        self.expect_silence();
        self.expect_election_under_partial_partition();
    }

    /// Cuts off the leader, and all links but those from one voter to just enough others. Someone must win an
    /// election, whatever the priorities are.
    fn expect_election_under_partial_partition(&mut self) {
        let leader = self.wait_for("a leader", |world| world.leader());
        let Status { id: leader, hard_state, membership, .. } = self.nodes[leader].status();
        let mut voters: Vec<_> = membership.voters.nodes().filter(|voter| *voter != leader).collect();
        if voters.len() < 2 {
            return;
        }
        voters.shuffle(&mut self.random);
        voters.truncate(voters.len().div_ceil(2) + 1);
        let hub = voters[0];
        for (one, other) in
            self.nodes.iter().flat_map(|one| self.nodes.iter().map(|other| (one.id(), other.id())))
        {
            if !(voters.contains(&one) && voters.contains(&other) && [one, other].contains(&hub)) {
                self.network.cut(one, other);
            }
        }
        // Voters without pre-vote cannot win, but keep restarting the hub's election timer.
        let is_elected = |_| {
            self.calm_tick();
            self.nodes.iter().any(|node| node.leads() && node.status().hard_state.term > hard_state.term)
        };
        assert!((0..10 * Self::TICKS_MAX).any(is_elected), "{hub} reaches {voters:?}, but nobody is elected");
    }

    /// Lets the leader remove itself, and waits for its successor. In the fault phase, the next fault would
    /// hide that the leader never steps down.
    fn remove_leader(&mut self) {
        let at = self.wait_for("a leader", |world| world.leader());
        if self.profile.changes == 0 || !self.chance(50) {
            return;
        }
        let removal = ConfChange::single(ChangeStep::Remove(self.nodes[at].id()));
        if self.propose_change(at, &removal) {
            self.counts.count("leaders removed after the faults");
            self.wait_for("a successor of the removed leader", |world| world.leader());
        }
    }

    /// The leader commits more between two heartbeats than fits into a window. Every member must have all of
    /// it a few heartbeats later.
    fn expect_followers_to_keep_up(&mut self) {
        let at = self.wait_for("a leader", |world| world.leader());
        for _ in 0..20 {
            self.propose(at, 60);
            self.deliver_everything();
        }
        let Status { last_index, hard_state, .. } = self.nodes[at].status();
        // A loop that takes one `Ready` in each turn may need a tick for each append.
        let ticks = if self.drivers.iter().any(|driver| driver.turn.is_some()) { 100 } else { 3 };
        for _ in 0..ticks {
            self.calm_tick();
        }
        // A node that was cut off may still have a newer term, and depose the leader.
        if self.nodes[at].leads() && self.nodes[at].status().hard_state.term == hard_state.term {
            for Status { id, last_index: held, .. } in self.members().map(Node::status) {
                assert!(held >= last_index, "{id} does not keep up: it has {held} of {last_index} entries");
            }
        }
    }

    /// Members propose while the network reorders and duplicates messages, but loses none. Each forwarded
    /// proposal must be appended or rejected.
    fn expect_reordering_to_drop_nothing(&mut self) {
        let unknown_before = self.clients.unknown_outcomes();
        for _ in 0..12 {
            let at = self.any_node();
            if self.is_member(self.nodes[at].id()) {
                self.propose(at, 1);
                self.process_until_idle(at);
            }
        }
        for message in self.network.take(|_| true) {
            for _ in 0..=self.dice(2) {
                let position = self.dice(self.network.in_flight.len() + 1);
                self.network.in_flight.insert(position, message.clone());
            }
        }
        self.wait_for("reordered proposals to be applied", |world| {
            world.is_everything_applied().then_some(())
        });
        assert_eq!(self.clients.unknown_outcomes(), unknown_before, "reordering dropped a proposal");
    }

    /// Members propose and read while the network loses half of their first attempts, or all of a large window.
    /// Retries must complete all requests before they time out.
    fn expect_lost_requests_to_be_retried(&mut self) {
        let failures = |world: &Self| (world.clients.unknown_outcomes(), world.reads.lost());
        let before = failures(self);
        let is_large = self.nodes[0].config().max_inflight_bytes >= 1 << 20;
        let busy = self.any_node();
        for round in 0..if is_large { 100 } else { 12 } {
            let at = if is_large { busy } else { self.any_node() };
            if self.is_member(self.nodes[at].id()) {
                self.propose(at, if is_large { 1_000 } else { 1 });
                // A leader may drop concurrent reads, if they exceed its `max_pending_reads`.
                if round == 0 {
                    self.client_reads(at, false);
                }
                self.process_until_idle(at);
            }
        }
        for message in self.network.take(|_| true) {
            let is_request = matches!(message.message, Message::Propose { .. } | Message::ReadIndex { .. });
            if !is_request || (!is_large && self.chance(50)) {
                self.network.in_flight.push_back(message);
            }
        }
        self.wait_for("retried requests to complete", |world| {
            (world.is_everything_applied() && world.reads.nobody_waits()).then_some(())
        });
        assert_eq!(failures(self), before, "a lost proposal or read was not retried");
    }

    /// Whether no proposal is being forwarded, and all members have applied the leader's log.
    fn is_everything_applied(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let last = self.nodes[leader].status().last_index;
        self.clients.nobody_waits() && self.members().all(|node| node.machine.index() == last)
    }

    /// Returns the leader with the highest term, if it is stable: it has applied its whole log and is a voter
    /// in the latest membership.
    fn leader(&self) -> Option<usize> {
        let leaders = (0..self.nodes.len()).filter(|at| self.nodes[*at].leads());
        let newest = leaders.max_by_key(|at| self.nodes[*at].status().hard_state.term)?;
        let status = self.nodes[newest].status();
        let is_settled = status.applied == status.last_index && status.membership == *self.membership();
        (is_settled && status.membership.voters.contains(status.id)).then_some(newest)
    }

    fn membership(&self) -> &Membership {
        self.oracle.memberships.latest()
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.membership().contains(node)
    }

    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| self.is_member(node.id()))
    }

    /// Stops removed nodes if any node runs without CheckQuorum. Removed nodes are not notified and keep
    /// campaigning, and only CheckQuorum makes voters with a live leader ignore them.
    fn stop_removed_nodes(&mut self) {
        if self.nodes.iter().all(|node| node.config().check_quorum) {
            return;
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_up() && !self.is_member(self.nodes[at].id()) {
                self.crash(at);
            }
        }
    }

    /// Returns `Some` once the configuration is not joint. Proposes leaving an explicit joint configuration;
    /// other kinds are left automatically.
    fn is_out_of_joint(&mut self) -> Option<()> {
        let at = self.leader()?;
        let membership = self.nodes[at].status().membership;
        if membership.voters.is_joint() && !membership.auto_leave {
            self.propose_change(at, &ConfChange::leave_joint());
        }
        (!membership.voters.is_joint()).then_some(())
    }

    fn wait_for<T>(&mut self, what: &str, mut look: impl FnMut(&mut Self) -> Option<T>) -> T {
        for _ in 0..Self::TICKS_MAX {
            self.calm_tick();
            if let Some(found) = look(self) {
                return found;
            }
        }
        let states: Vec<_> = self.nodes.iter().filter(|node| node.is_up()).map(Node::status).collect();
        panic!("waited in vain for {what}: {states:#?}");
    }

    /// One tick of every clock; then everything is delivered, written and applied.
    fn calm_tick(&mut self) {
        (0..self.nodes.len()).for_each(|at| self.tick(at));
        self.deliver_everything();
    }

    fn deliver_everything(&mut self) {
        // A leftover rejection and a leftover acknowledgment make the leader retransmit a window, which is then
        // acknowledged.
        let per_leftover = self.nodes[0].config().max_inflight_messages.max(5);
        for _ in 0..Self::MESSAGES_MAX + per_leftover * self.network.in_flight.len() {
            for at in 0..self.nodes.len() {
                self.process_until_idle(at);
            }
            let Some(message) = self.network.in_flight.pop_front() else {
                self.check();
                return;
            };
            self.deliver(message);
        }
        panic!("the nodes never stop talking: {:?}", self.network.in_flight);
    }

    fn tick(&mut self, at: usize) {
        if self.nodes[at].is_up() {
            self.drivers[at].on_input();
            RawNode::tick(self.nodes[at].raw());
        }
    }

    fn process_until_idle(&mut self, at: usize) {
        for _ in 0..Self::MESSAGES_MAX {
            let acted = self.process(at);
            if !self.nodes[at].is_up() || (!acted && !self.nodes[at].is_busy()) {
                return;
            }
            self.write_some(at);
            self.apply_some(at);
        }
        panic!("{} always has something to do", self.nodes[at].id());
    }

    /// Checks that members exchange only heartbeats once idle. Non-members may still send requests.
    fn expect_silence(&mut self) {
        for _ in 0..10 {
            self.calm_tick();
            for at in 0..self.nodes.len() {
                self.tick(at);
                self.process_until_idle(at);
            }
            let is_among_members = |m: &&Envelope| self.is_member(m.from) && self.is_member(m.to);
            let mut said = self.network.in_flight.iter().filter(is_among_members);
            let other = said.find(|m| !m.message.name().starts_with("heartbeat"));
            assert_eq!(other, None, "a cluster at rest still has something to say");
        }
    }
}
