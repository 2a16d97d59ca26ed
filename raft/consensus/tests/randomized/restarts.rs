//! Snapshots, and the states from which a state machine may restart after a crash.

use std::cmp::Ordering;

use harness::Machine;
use quorate_consensus::{Snapshot, Storage, StorageWriter};
use rand::RngExt as _;

use crate::world::{World, add_tracers};

impl World {
    /// A state machine saves its state, or a node compacts its log.
    pub(crate) fn compact(&mut self, at: usize) {
        if !self.runs(at) {
            return;
        }
        let keep = if self.chance(30) { 0 } else { self.random.random_range(1..10) };
        let (saves, compacts) = (self.chance(30), self.chance(self.conditions.compactions));
        self.note(format_args!("{} saves: {saves}, compacts: {compacts}", self.nodes[at].id()));
        let state = self.nodes[at].machine.clone();
        if saves {
            self.checkpoints[at] = state.clone();
        }
        let state = match self.drivers[at].encoding.replace(state.clone()) {
            Some(earlier) if self.chance(40) => earlier,
            _ => state,
        };
        if let Some(snapshot) = self.create_snapshot(at, &state)
            && compacts
        {
            self.nodes[at].disk().clone().compact(snapshot, keep).unwrap();
            if self.drivers[at].releases_entries {
                self.nodes[at].raw().release_entries(state.index());
            }
        }
    }

    /// Asks the core for a snapshot of `state`, and checks the answer.
    fn create_snapshot(&mut self, at: usize, state: &Machine) -> Option<Snapshot> {
        let node = &mut self.nodes[at];
        let Some(snapshot) = node.raw().create_snapshot(state.index(), state.to_bytes()).unwrap() else {
            self.oracle.memberships.check_snapshot_rejected(node, state.index());
            return None;
        };
        assert_eq!(snapshot.last, state.last(), "{} labels its state wrongly", node.id());
        self.oracle.check_snapshot(&snapshot);
        self.counts.count("snapshots created by the core");
        if state.index() < node.machine.index() {
            self.counts.count("snapshots of an earlier state");
        }
        if snapshot.membership != *node.raw().membership() {
            self.counts.count("snapshots of an earlier membership");
        }
        Some(snapshot)
    }

    /// Restarts a node with an empty, restored, complete or checkpointed state machine.
    pub(crate) fn restart(&mut self, at: usize) {
        let (way, node) = (self.dice(4), &mut self.nodes[at]);
        let snapshot = node.disk().snapshot().unwrap();
        // Without a snapshot, the first two ways would be the same.
        let way = if way == 1 && snapshot.is_none() { 2 } else { way };
        if way < 2 {
            node.machine = Machine::default();
        }
        let what = match (way, &snapshot) {
            (0, None) => "restarts: empty, no snapshot",
            (0, Some(_)) => "restarts: empty, the core hands out the snapshot",
            (1, Some(snapshot)) => {
                node.machine.restore(snapshot);
                "restarts: the driver restores the snapshot"
            }
            (2, None) => "restarts: whole state, no snapshot",
            (2, Some(_)) => "restarts: whole state, with a snapshot",
            _ => {
                node.machine = self.checkpoints[at].clone();
                match snapshot.map(|snapshot| node.machine.index().cmp(&snapshot.last.index)) {
                    None => "restarts: earlier state, no snapshot",
                    Some(Ordering::Less) => "restarts: earlier state, before the snapshot",
                    Some(_) => "restarts: earlier state, at or after the snapshot",
                }
            }
        };
        node.restart_with_machine();
        add_tracers(node);
        self.oracle.on_restart(node, &mut self.counts);
        self.counts.count(what);
        self.note(format_args!("{} {what}", self.nodes[at].id()));
        self.clocks.on_standstill(at);
    }
}
