//! Records what has happened in a simulation.
//!
//! All records go into a hash, which shows whether two runs were identical. The records themselves are only kept on
//! request, because that takes longer than the simulation.

mod html;
mod record;
mod script;

use std::{fmt, time::Duration};

pub use html::html;
pub use record::{Fate, Record, What};
pub use script::script;

use crate::tla::Journal;
pub use crate::tla::TlaEvents;
use quorate::NodeId;

/// What has happened, in order.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    records: Option<Vec<Record>>,
    /// What the nodes of the first group do, for TLC.
    journal: Journal,
    /// The group of the next records.
    group: usize,
}

impl Trace {
    /// Creates an empty trace. `keeps_records` says whether records are kept.
    #[must_use]
    pub fn new(keeps_records: bool) -> Self {
        Self { hash: 0, records: keeps_records.then(Vec::new), journal: Journal::default(), group: 0 }
    }

    /// Sets the group of the next records.
    pub(crate) fn select_group(&mut self, group: usize) {
        self.group = group;
    }

    /// Adds a record.
    pub(crate) fn record(&mut self, at: Duration, node: Option<NodeId>, what: What) {
        let nanoseconds = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        let group = (self.group as u64).rotate_left(40);
        self.fold(nanoseconds ^ group ^ node.map_or(0, |node| node.0).rotate_left(48));
        self.fold(what.fingerprint());
        if let Some(records) = &mut self.records {
            records.push(Record { at, group: self.group, node, what });
        }
    }

    /// Adds a record that is not part of the hash, because it is only created if records are kept.
    pub(crate) fn annotate(&mut self, at: Duration, what: What) {
        if let Some(records) = &mut self.records {
            records.push(Record { at, group: self.group, node: None, what });
        }
    }

    /// Inserts such records at their times.
    pub(crate) fn merge(&mut self, more: Vec<Record>) {
        if let Some(records) = &mut self.records {
            records.extend(more);
            records.sort_by_key(|record| record.at);
        }
    }

    /// Returns whether records are kept. If not, there is no need to create their texts.
    #[must_use]
    pub fn keeps_records(&self) -> bool {
        self.records.is_some()
    }

    /// Returns the journal for the nodes of the current group, if it is to be written.
    pub(crate) fn journal(&self) -> Option<&Journal> {
        (self.keeps_records() && self.group == 0).then_some(&self.journal)
    }

    /// Returns what the nodes of the first group have done, for the model checker TLC, if records were kept.
    #[must_use]
    pub fn tla_events(&self) -> TlaEvents {
        self.journal.events()
    }

    /// Adds a word to the hash.
    pub(crate) fn fold(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Returns a hash. It is equal for two runs if and only if the same has happened in both.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the records that were kept.
    #[must_use]
    pub fn records(&self) -> &[Record] {
        self.records.as_deref().unwrap_or_default()
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.records().iter().try_for_each(|record| writeln!(f, "{record}"))
    }
}
