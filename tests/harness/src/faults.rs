//! Injects faults and delays into links, messages, processes and disks.

use quorate_consensus::{HardState, LogIndex, NodeId, Storage, Term};

use crate::{Cluster, IoMode};

impl Cluster {
    /// Cuts all links of the node, in both directions.
    pub fn isolate(&mut self, id: u64) {
        self.ids().filter(|other| *other != id).for_each(|other| self.network.cut(NodeId(id), NodeId(other)));
    }

    /// Cuts the links between nodes of different groups.
    pub fn partition(&mut self, groups: &[&[u64]]) {
        for (position, group) in groups.iter().enumerate() {
            for one in *group {
                let others = groups[position + 1..].iter().copied().flatten();
                others.for_each(|other| self.network.cut(NodeId(*one), NodeId(*other)));
            }
        }
    }

    /// Repairs all links, and stops losing messages of certain kinds.
    pub fn heal(&mut self) {
        self.network.heal();
        self.lost_kinds.clear();
    }

    /// Loses all messages of this kind from now on.
    pub fn lose(&mut self, kind: &'static str) {
        self.lost_kinds.push(kind);
    }

    /// Loses all messages on the network.
    pub fn lose_in_flight(&mut self) {
        self.network.in_flight.clear();
    }

    /// Lets an election timeout pass on these nodes, and loses the messages that they send. Afterwards they follow no
    /// leader any more.
    pub fn expire_leader_timeout(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| self.tick(*id, 10));
        self.lose_in_flight();
    }

    /// Crashes the process. Its disk keeps what was written.
    pub fn crash(&mut self, id: u64) {
        self.node(id).crash();
    }

    /// Restarts the node from its disk.
    pub fn restart(&mut self, id: u64) {
        self.node(id).restart();
    }

    /// Restarts the node as if this hard state were on its disk.
    pub fn restart_with(&mut self, id: u64, term: u64, vote: Option<u64>, commit: u64) {
        let node = self.node(id);
        node.crash();
        let vote = vote.map(NodeId);
        node.disk().set_hard_state(HardState {
            term: Term(term),
            vote,
            commit: LogIndex(commit),
            ..HardState::default()
        });
        node.restart();
    }

    /// Makes the writes and applies of this node wait for [`finish_writes`](Self::finish_writes) from now on.
    pub fn hold_writes(&mut self, id: u64) {
        self.node(id).set_io_mode(IoMode::OnRequest);
    }

    /// Removes the node's disk, and restarts it with an empty one.
    pub fn wipe(&mut self, id: u64) {
        self.node(id).wipe();
        self.restart(id);
    }

    /// Restarts the node with a backup of its disk, from the time when its log had `count` entries.
    ///
    /// # Panics
    /// Panics if the log has fewer entries.
    pub fn restore_older_disk(&mut self, id: u64, count: u64) {
        let node = self.node(id);
        let entries = node.disk().entries(LogIndex(1), LogIndex(count), usize::MAX).expect("it held so many");
        let term = entries.last_id().expect("at least one").term;
        node.wipe();
        node.disk().append(&entries).expect("a log from 1 on");
        self.restart_with(id, term.0, None, 0);
    }

    /// Finishes the oldest write, and sends the messages that waited for it.
    pub fn finish_write(&mut self, id: u64) {
        let sent = self.node(id).finish_write();
        self.network.send(sent);
        self.process(id);
    }

    /// Finishes everything that this node is doing, including what follows from it.
    pub fn finish_writes(&mut self, id: u64) {
        while self.at(id).is_busy() {
            self.finish_write(id);
            self.node(id).finish_apply();
            self.process(id);
        }
    }

    /// Finishes all jobs of the state machine, while writes keep waiting.
    pub fn finish_applies(&mut self, id: u64) {
        for _ in 0..self.node(id).waiting_applies() {
            self.node(id).finish_apply();
        }
        self.process(id);
    }

    /// Takes a snapshot of everything that the node has applied, and removes these entries from its log.
    pub fn compact(&mut self, id: u64) {
        self.node(id).compact(0);
    }

    /// Elects `leader`, and compacts its log. `behind` was isolated until now, and lacks all of these entries.
    pub fn leave_behind(&mut self, leader: u64, behind: u64) {
        self.elect(leader);
        self.isolate(behind);
        for text in ["a", "b"] {
            self.propose(leader, text);
            self.settle();
        }
        self.compact(leader);
        self.heal();
    }
}
