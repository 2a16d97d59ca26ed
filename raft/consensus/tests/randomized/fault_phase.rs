//! The fault phase's random scheduler.

use quorate_consensus::{NodeId, RawNode, SnapshotStatus};
use rand::RngExt as _;

use crate::{
    profile::Profile,
    world::{World, position_of},
};

impl World {
    /// Runs one random event, then checks the invariants.
    pub(crate) fn fault_step(&mut self) {
        let at = self.any_node();
        let Profile { changes, transfers, nudges, pauses, lease_reads, .. } = self.profile;
        let dice = self.random.random_range(0..1000 + changes + transfers + nudges + pauses + lease_reads);
        match dice {
            0..620 => self.message_arrives(),
            620..700 => self.clock_ticks(),
            700..735 => self.node_acts(at),
            735..815 => self.disk_writes(),
            815..875 => self.state_machine_applies(),
            875..915 => self.client_proposes(at),
            915..945 => self.client_reads(at, false),
            945..955 => self.compact(at),
            955..973 => self.crash_or_restart(at),
            973..993 => self.link_changes(at),
            993..1000 if self.fails(self.conditions.stray_messages) => self.deliver_stray_message(at),
            993..1000 => self.transport_hints(at),
            _ if dice < 1000 + changes => self.change_membership(),
            _ if dice < 1000 + changes + transfers => self.request_random_transfer(),
            _ if dice < 1000 + changes + transfers + nudges => self.nudge(at),
            _ if dice < 1000 + changes + transfers + nudges + pauses => self.stand_still(at),
            _ => self.leaders_read_by_lease(),
        }
        self.wake();
        self.maybe_toggle_faults();
        self.check();
    }

    /// Alternates between faulty and fault-free periods, so that the cluster makes progress for later faults
    /// to interrupt.
    fn maybe_toggle_faults(&mut self) {
        const LENGTH: u32 = 700;
        if self.random.random_ratio(1, LENGTH) {
            self.is_lull = !self.is_lull;
            self.note(if self.is_lull { "lull" } else { "gust" });
            self.network.heal();
        }
    }

    fn fails(&mut self, percent: u32) -> bool {
        !self.is_lull && self.chance(percent)
    }

    /// Usually processes a node's Readys immediately. Otherwise, several inputs accumulate in one Ready.
    pub(crate) fn perhaps_act(&mut self, at: usize) {
        if self.chance(80) {
            self.node_acts(at);
        }
    }

    fn node_acts(&mut self, at: usize) {
        const TURNS_MAX: usize = 1000;
        if self.runs(at) {
            self.drivers[at].on_input();
            let turns = (0..TURNS_MAX).take_while(|_| self.process(at)).count();
            assert!(turns < TURNS_MAX, "{} always has a Ready: it would spin", self.nodes[at].id());
        }
    }

    fn message_arrives(&mut self) {
        let count = self.network.in_flight.len();
        if count == 0 {
            // All nodes are waiting for I/O or a tick.
            return if self.chance(50) { self.disk_writes() } else { self.state_machine_applies() };
        }
        let chosen =
            if self.chance(self.conditions.reordering) { self.random.random_range(0..count) } else { 0 };
        let Some(message) = self.network.in_flight.remove(chosen) else { return };
        if self.fails(self.conditions.loss) {
            self.counts.count("messages lost");
            return;
        }
        let at = position_of(message.to);
        if self.standstill[at] > 0 {
            self.network.in_flight.push_back(message);
            return;
        }
        if self.fails(self.conditions.doubling) {
            self.counts.count("messages doubled");
            self.network.in_flight.push_back(message.clone());
        }
        self.deliver(message);
        self.perhaps_act(at);
    }

    fn clock_ticks(&mut self) {
        let runs: Vec<_> = (0..self.nodes.len()).map(|at| self.runs(at)).collect();
        let Some((at, in_place_of_another)) = self.clocks.next(&mut self.random, &runs) else { return };
        if in_place_of_another {
            self.counts.count("clocks held back by the bound");
        }
        self.leader_transfers.on_tick(self.nodes[at].id());
        self.call(at, "tick", RawNode::tick);
    }

    pub(crate) fn call(&mut self, at: usize, name: &str, call: impl FnOnce(&mut RawNode)) {
        if self.runs(at) {
            self.note(format_args!("{} {name}", self.nodes[at].id()));
            call(self.nodes[at].raw());
            self.perhaps_act(at);
        }
    }

    fn disk_writes(&mut self) {
        let at = self.perhaps_busy_node();
        if !self.runs(at) {
            return;
        }
        self.write_some(at);
        self.perhaps_act(at);
    }

    fn state_machine_applies(&mut self) {
        let at = self.perhaps_busy_node();
        if !self.runs(at) {
            return;
        }
        // A leader would rarely step down by chance between dispatching a membership change and applying it.
        if self.nodes[at].leads()
            && self.oracle.memberships.has_change_to_apply(&self.nodes[at])
            && self.fails(10)
        {
            self.counts.count("leaders that stepped down with a change to apply");
            self.call(at, "step down", RawNode::step_down);
        }
        self.apply_some(at);
        self.perhaps_act(at);
    }

    /// Picks a node, preferring one with pending work if disks are fast.
    fn perhaps_busy_node(&mut self) -> usize {
        let busy: Vec<_> = (0..self.nodes.len()).filter(|at| self.nodes[*at].is_busy()).collect();
        let is_quick = self.chance(self.conditions.quick_disks) && !busy.is_empty();
        if is_quick { busy[self.dice(busy.len())] } else { self.any_node() }
    }

    fn client_proposes(&mut self, at: usize) {
        if self.runs(at) {
            let padding = self.random.random_range(0..60);
            self.propose(at, padding);
            self.perhaps_act(at);
        }
    }

    fn crash_or_restart(&mut self, at: usize) {
        if !self.nodes[at].is_up() {
            self.restart(at);
        } else if self.fails(self.conditions.crashes) {
            self.crash(at);
            // Simulate a supervisor that restarts the node immediately.
            if self.chance(40) {
                self.restart(at);
            }
        }
    }

    /// Crashes a node. Its pending requests never complete.
    pub(crate) fn crash(&mut self, at: usize) {
        let id = self.nodes[at].id();
        self.note(format_args!("{id} crash"));
        self.counts.count("crashes");
        if self.nodes[at].status().membership.voters.is_joint() {
            self.counts.count("crashes in a joint configuration");
        }
        self.nodes[at].crash();
        self.drivers[at].encoding = None;
        self.standstill[at] = 0;
        self.clients.forget(id);
        self.reads.forget(id);
        self.leader_transfers.forget(id);
    }

    /// Pauses a node's process for a while, with a bias toward leaders.
    fn stand_still(&mut self, at: usize) {
        let at = if self.chance(50) { self.any_leader().unwrap_or(at) } else { at };
        if self.runs(at) {
            self.counts.count("pauses");
            self.note(format_args!("{} stands still", self.nodes[at].id()));
            self.standstill[at] = self.random.random_range(1..600);
        }
    }

    /// Resumes nodes whose pause is over, and expires their leases before they do anything else.
    pub(crate) fn wake(&mut self) {
        for at in 0..self.nodes.len() {
            if self.standstill[at] == 0 {
                continue;
            }
            self.standstill[at] -= 1;
            if self.standstill[at] == 0 {
                self.note(format_args!("{} goes on", self.nodes[at].id()));
                self.clocks.on_standstill(at);
                self.nodes[at].raw().expire_lease();
            }
        }
    }

    fn link_changes(&mut self, at: usize) {
        if !self.fails(self.conditions.cuts) {
            // Heal rarely, so that partitions can outlast an election.
            if self.chance(25) {
                self.note("heal");
                self.network.heal();
            }
            return;
        }
        self.counts.count("links cut");
        // Prefer leaders, where a partition has the most effect.
        let at = if self.chance(50) { self.any_leader().unwrap_or(at) } else { at };
        let (shape, boundary) = (self.random.random_range(0..5), self.any_node());
        self.note(format_args!("cut {shape} at {at} and {boundary}"));
        let all: Vec<NodeId> = self.nodes.iter().map(harness::Node::id).collect();
        let one = all[at];
        for (position, other) in all.iter().enumerate().filter(|(position, _)| *position != at) {
            match shape {
                // Isolated.
                0 => self.network.cut(one, *other),
                // The node can receive but not send.
                1 => self.network.cut_one_way(one, *other),
                // Split the cluster in two.
                2 if position >= boundary => {
                    all[..boundary].iter().for_each(|near| self.network.cut(*near, *other));
                }
                // Cut one link, creating a partial partition.
                3 if position == boundary => self.network.cut(one, *other),
                // All links but one: a quorum may be left on either side.
                4 if position != boundary => self.network.cut(one, *other),
                _ => {}
            }
        }
    }

    /// Reports a random transport status. Such reports are only hints and may be wrong.
    fn transport_hints(&mut self, at: usize) {
        if !self.drivers[at].reports_transport {
            return;
        }
        let about = self.any_node();
        let about = self.nodes[about].id();
        if self.chance(50) {
            self.call(at, "unreachable", |raw| raw.report_unreachable(about));
        } else {
            let status =
                [SnapshotStatus::Finish, SnapshotStatus::Failure, SnapshotStatus::InProgress][self.dice(3)];
            self.call(at, "snapshot", |raw| raw.report_snapshot(about, status));
        }
    }
}
