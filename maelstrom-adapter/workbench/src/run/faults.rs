//! Injects and heals the faults scheduled by the nemesis.

use std::time::Instant;

use super::Run;
use crate::{
    nemesis::{Fault, Step},
    run::fault_log::{FaultRecord, nanoseconds},
};

impl Run<'_> {
    /// Executes the nemesis steps that are due.
    pub(super) fn run_nemesis(&mut self, now: Instant) {
        while let Some(step) = self.nemesis.step(now) {
            match step {
                Step::Begin(fault) => {
                    self.inject_fault(&fault, now);
                    self.record_fault_start(&fault, now);
                }
                Step::End(fault) => {
                    self.heal(&fault, now);
                    self.record_fault_end(&fault, now);
                }
            }
        }
    }

    fn inject_fault(&mut self, fault: &Fault, now: Instant) {
        match fault {
            Fault::Partition { links, .. } => self.network.cut(links.clone()),
            Fault::Pause { nodes } => nodes.iter().for_each(|node| self.cluster.pause(*node)),
            Fault::Kill { nodes } => nodes.iter().for_each(|node| self.kill(*node, now)),
        }
    }

    pub(super) fn heal(&mut self, fault: &Fault, now: Instant) {
        match fault {
            Fault::Partition { .. } => self.network.cut(Vec::new()),
            Fault::Pause { nodes } => nodes.iter().for_each(|node| self.cluster.resume(*node)),
            Fault::Kill { nodes } => nodes.iter().for_each(|node| self.restart(*node, now)),
        }
    }

    fn record_fault_start(&mut self, fault: &Fault, now: Instant) {
        let description = fault.describe(&self.names);
        let (kind, start) = (fault.kind(), nanoseconds(self.start, now));
        self.finished.faults.push(FaultRecord { kind, description, start, end: u64::MAX });
    }

    pub(super) fn record_fault_end(&mut self, fault: &Fault, now: Instant) {
        let (description, at) = (fault.describe(&self.names), nanoseconds(self.start, now));
        let is_it = |record: &&mut FaultRecord| record.end == u64::MAX && record.description == description;
        if let Some(record) = self.finished.faults.iter_mut().find(is_it) {
            record.end = at;
        }
        self.finished.statistics.healed(at);
    }
}
