//! Records what has happened in a simulation.
//!
//! All records go into a hash, which shows whether two runs were identical. The records themselves are only
//! kept on request, because that takes longer than the simulation.

mod html;
mod record;

use std::{collections::BTreeMap, fmt, time::Duration};

pub use html::html;
pub use record::{Fate, Record, What};

use quorate::{
    GroupId, NodeId,
    consensus::{Envelope, LogIndex},
};

/// What has happened, in order.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    records: Option<Vec<Record>>,
    /// The numbers of the messages that have not arrived, by their groups and their texts.
    in_flight: BTreeMap<(GroupId, String), Vec<u64>>,
    durable: BTreeMap<(GroupId, NodeId), LogIndex>,
}

impl Trace {
    /// Creates an empty trace. `keeps_records` says whether records are kept.
    #[must_use]
    pub fn new(keeps_records: bool) -> Self {
        Self { records: keeps_records.then(Vec::new), ..Self::default() }
    }

    /// Adds a record about group 0, or about all groups.
    pub(crate) fn record(&mut self, at: Duration, node: Option<NodeId>, what: What) {
        self.record_in(at, GroupId::DEFAULT, node, what);
    }

    pub(crate) fn record_in(&mut self, at: Duration, group: GroupId, node: Option<NodeId>, what: What) {
        let nanoseconds = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        self.fold(
            nanoseconds ^ u64::from(group.0).rotate_left(40) ^ node.map_or(0, |node| node.0).rotate_left(48),
        );
        self.fold(what.fingerprint());
        self.push(at, group, node, what);
    }

    /// Adds a record that is not part of the hash, because it is only created if records are kept.
    pub(crate) fn annotate(&mut self, at: Duration, what: What) {
        self.push(at, GroupId::DEFAULT, None, what);
    }

    fn push(&mut self, at: Duration, group: GroupId, node: Option<NodeId>, what: What) {
        if let Some(records) = &mut self.records {
            records.push(Record { at, group: group.0 as usize, node, what });
        }
    }

    /// Records that a node has given a message to its transport.
    pub(crate) fn on_sent(&mut self, at: Duration, group: GroupId, envelope: &Envelope) {
        if self.keeps_records() {
            let (number, text) = (self.records().len() as u64, envelope.to_string());
            self.in_flight.entry((group, text.clone())).or_default().push(number);
            self.push(at, group, Some(envelope.from), What::Sent { number, to: envelope.to, text });
        }
    }

    /// Records that a node has received a message. Of several equal ones, it is taken for the latest.
    pub(crate) fn on_received(&mut self, at: Duration, group: GroupId, envelope: &Envelope) {
        if self.keeps_records()
            && let Some(number) = self.in_flight.get_mut(&(group, envelope.to_string())).and_then(Vec::pop)
        {
            self.push(at, group, Some(envelope.to), What::Ended { number, fate: Fate::Arrived });
        }
    }

    pub(crate) fn on_durable(&mut self, at: Duration, group: GroupId, node: NodeId, index: LogIndex) {
        if self.durable.insert((group, node), index) != Some(index) {
            self.push(at, group, Some(node), What::Durable(index));
        }
    }

    /// Records each message that has not arrived as lost, at the time when it was sent.
    pub(crate) fn finish(&mut self) {
        let (lost, Some(records)) = (std::mem::take(&mut self.in_flight), &mut self.records) else { return };
        for number in lost.into_values().flatten() {
            let sent = usize::try_from(number).ok().and_then(|position| records.get(position));
            if let Some(&Record { at, group, what: What::Sent { to, .. }, .. }) = sent {
                records.push(Record {
                    at,
                    group,
                    node: Some(to),
                    what: What::Ended { number, fate: Fate::Lost },
                });
            }
        }
        records.sort_by_key(|record| record.at);
    }

    /// Returns whether records are kept. If not, there is no need to create their texts.
    #[must_use]
    pub fn keeps_records(&self) -> bool {
        self.records.is_some()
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
