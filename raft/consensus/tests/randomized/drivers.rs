//! The driver behaviors that the documentation allows. Each node keeps its behavior during the liveness
//! phase.

use harness::{IoMode, Machine, Node};
use quorate_consensus::{Envelope, LogIndex};
use rand::{RngExt as _, seq::SliceRandom};
use rand_pcg::Pcg64Mcg;

use crate::{stray_messages::STRANGER, world::World};

/// How one node's application drives the core, in addition to the settings in its [`Node`].
pub(crate) struct Driver {
    /// How often a pipelined node finishes all its work and calls `advance`, in percent.
    advances: u32,
    /// Whether it ever calls `report_snapshot` and `report_unreachable`.
    pub(crate) reports_transport: bool,
    pub(crate) releases_entries: bool,
    /// Whether it forgets the address of a node as soon as it applies its removal.
    pub(crate) forgets_removed_nodes: bool,
    /// `Some` if the loop takes only one `Ready` after each input. It says whether that one is still due.
    pub(crate) turn: Option<bool>,
    /// The state that a background thread is encoding for a snapshot.
    pub(crate) encoding: Option<Machine>,
}

impl Driver {
    /// Draws a driver for each node.
    pub(crate) fn draw_all(nodes: &mut [Node], random: &mut Pcg64Mcg) -> Vec<Self> {
        // Most clusters have no such loop, so that the liveness phase can demand quick progress of them.
        let has_single_readys = random.random_bool(0.2);
        // Most clusters run one program on all nodes.
        let share_that_forgets = [0.0, 0.5, 1.0, 1.0][random.random_range(0..4)];
        let draw = |node: &mut Node| {
            node.order.shuffle(random);
            node.takes_persisted_messages = random.random_bool(0.5);
            node.reports_only_syncs = random.random_bool(0.5);
            node.reports_only_commands = random.random_bool(0.5);
            Self {
                advances: [0, 0, 5, 50][random.random_range(0..4)],
                reports_transport: random.random_bool(0.7),
                releases_entries: random.random_bool(0.5),
                forgets_removed_nodes: random.random_bool(share_that_forgets),
                turn: (has_single_readys && random.random_bool(0.7)).then_some(true),
                encoding: None,
            }
        };
        nodes.iter_mut().map(draw).collect()
    }

    /// An input wakes the loop up.
    pub(crate) fn on_input(&mut self) {
        if let Some(is_due) = &mut self.turn {
            *is_due = true;
        }
    }
}

impl World {
    /// Decides how a node handles its next `Ready`. `None` if its loop waits for an input first.
    pub(crate) fn next_io_mode(&mut self, at: usize) -> Option<IoMode> {
        if let Some(is_due) = &mut self.drivers[at].turn
            && !std::mem::take(is_due)
        {
            self.counts.count("turns that end after one Ready");
            return None;
        }
        if self.nodes[at].is_busy() && self.chance(self.drivers[at].advances) {
            self.counts.count("pipelined nodes that switch to advance");
            return Some(IoMode::AtOnce);
        }
        Some(self.nodes[at].io_mode())
    }

    /// Puts the messages of a node on the network, if it has the addresses of their receivers. The operator
    /// gives everybody the address of a node that is added again.
    pub(crate) fn transmit(&mut self, at: usize, messages: impl IntoIterator<Item = Envelope>) {
        for message in messages {
            if message.to == STRANGER {
                continue;
            }
            let is_removed = self.nodes[at].membership().is_some_and(|own| !own.contains(message.to))
                && !self.oracle.memberships.latest().contains(message.to);
            if is_removed && self.drivers[at].forgets_removed_nodes {
                self.counts.count("messages to forgotten addresses");
            } else {
                self.network.send([message]);
            }
        }
    }

    /// Executes a few writes. Their reports may be late, skipped or repeated.
    pub(crate) fn write_some(&mut self, at: usize) {
        let count = self.few();
        self.nodes[at].write_without_report(count);
        if self.reports_now() {
            let count = if self.chance(80) { usize::MAX } else { 1 };
            let sent = self.nodes[at].report_writes(count);
            self.send(at, sent);
        }
        if self.chance(10) {
            self.counts.count("reports of writes repeated or out of order");
            let number = self.nodes[at].written().saturating_sub(self.random.random_range(0..4));
            self.nodes[at].raw().on_persist_ready(number);
        }
    }

    /// Runs a few state machine jobs. Their reports may be late, skipped or duplicated.
    pub(crate) fn apply_some(&mut self, at: usize) {
        for _ in 0..self.few() {
            let max_entries = if self.chance(80) { usize::MAX } else { 1 };
            self.nodes[at].apply_without_report(max_entries);
        }
        if self.reports_now() {
            self.nodes[at].report_applied();
        }
        if self.chance(10) {
            self.counts.count("reports of entries repeated or out of order");
            let node = &mut self.nodes[at];
            let latest = if node.reports_only_commands { node.raw().applied() } else { node.machine.index() };
            let index = latest.0.saturating_sub(self.random.random_range(0..4));
            self.nodes[at].raw().advance_apply_to(LogIndex(index));
        }
    }

    /// How many jobs a disk or a state machine executes together.
    fn few(&mut self) -> usize {
        if self.chance(80) { 1 } else { self.dice(4) }
    }

    /// Decides whether to report a finished write or apply now. If not, other calls may come first.
    fn reports_now(&mut self) -> bool {
        let is_late = self.chance(self.conditions.late_reports);
        if is_late {
            self.counts.count("reports delayed");
        }
        !is_late
    }
}
