//! Records the events of a simulation.
//!
//! Events are hashed to check whether two runs were identical. The records themselves are only kept on
//! request, because recording takes longer than the simulation itself.

mod html;
mod record;
mod report;
mod story;

use std::{collections::BTreeMap, fmt, time::Duration};

pub use html::html;
pub use record::{Delivery, Record, RecordKind};
pub use report::Report;
pub(crate) use story::StateStep;
pub use story::Story;

use quorate::{
    GroupId, NodeId,
    admin::MAIN_GROUP,
    consensus::{Envelope, LogIndex},
};

use crate::plan::Task;

/// The client activity of a user's workload up to the first violation. Shrinking minimizes it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientActivity {
    /// The tasks, in the order in which they started.
    pub(crate) tasks: Vec<Task>,
    /// The number of commands and queries.
    pub(crate) requests: usize,
}

/// The events of a simulation, in chronological order.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    records: Option<Vec<Record>>,
    /// The message numbers (IDs) of in-flight messages, keyed by group and message text.
    in_flight: BTreeMap<(GroupId, String), Vec<u64>>,
    durable: BTreeMap<(GroupId, NodeId), LogIndex>,
    /// The names of the groups that have records.
    groups: BTreeMap<GroupId, String>,
    pub(crate) story: Option<Story>,
    pub(crate) activity: ClientActivity,
}

impl Trace {
    /// Creates an empty trace. If `keeps_records` is false, events are hashed but not stored.
    #[must_use]
    pub fn new(keeps_records: bool) -> Self {
        let records = if keeps_records { Some(Vec::new()) } else { None };
        Self { records, ..Self::default() }
    }

    /// Adds a record about group 0, or about all groups.
    pub(crate) fn record(&mut self, at: Duration, node: Option<NodeId>, kind: RecordKind) {
        self.record_in(at, GroupId::DEFAULT, node, kind);
    }

    pub(crate) fn record_in(&mut self, at: Duration, group: GroupId, node: Option<NodeId>, kind: RecordKind) {
        let nanoseconds = u64::try_from(at.as_nanos()).unwrap_or(u64::MAX);
        let group_bits = u64::from(group.0).rotate_left(40);
        let node_bits = node.map_or(0, |node| node.0).rotate_left(48);
        self.fold(nanoseconds ^ group_bits ^ node_bits);
        self.fold(kind.fingerprint());
        self.push(at, group, node, kind);
    }

    /// Adds a record without hashing it. Annotations exist only if records are kept, and the hash must not
    /// depend on that setting.
    pub(crate) fn annotate(&mut self, at: Duration, kind: RecordKind) {
        self.push(at, GroupId::DEFAULT, None, kind);
    }

    fn push(&mut self, at: Duration, group: GroupId, node: Option<NodeId>, kind: RecordKind) {
        if let Some(records) = &mut self.records {
            records.push(Record { at, group, node, kind });
        }
    }

    /// Records that a node passed a message to its transport.
    pub(crate) fn on_sent(&mut self, at: Duration, group: GroupId, envelope: &Envelope) {
        if self.keeps_records() {
            let number = self.records().len() as u64;
            let text = envelope.to_string();
            self.in_flight.entry((group, text.clone())).or_default().push(number);
            self.push(at, group, Some(envelope.from), RecordKind::Sent { number, to: envelope.to, text });
        }
    }

    /// Records that a node received a message. If several identical messages are in flight, assumes that the
    /// most recently sent one arrived.
    pub(crate) fn on_received(&mut self, at: Duration, group: GroupId, envelope: &Envelope) {
        if self.keeps_records()
            && let Some(number) = self.in_flight.get_mut(&(group, envelope.to_string())).and_then(Vec::pop)
        {
            self.push(
                at,
                group,
                Some(envelope.to),
                RecordKind::Ended { number, delivery: Delivery::Arrived },
            );
        }
    }

    pub(crate) fn on_durable(&mut self, at: Duration, group: GroupId, node: NodeId, index: LogIndex) {
        let previous = self.durable.insert((group, node), index);
        if previous != Some(index) {
            self.push(at, group, Some(node), RecordKind::Durable(index));
        }
    }

    /// Resolves group names, and adds a record for each lost message, timestamped with the message's send
    /// time.
    ///
    /// An undelivered message is lost if a later message on the same link arrived, or if its receiver stopped
    /// after it was sent. Otherwise it is still in flight.
    pub(crate) fn finish(&mut self, name_of: impl Fn(GroupId) -> String) {
        let Some(records) = &mut self.records else { return };
        // A message's number is the position of its `Sent` record, so numbers and positions are comparable.
        let mut last_arrivals = BTreeMap::new();
        let mut last_stops = BTreeMap::new();
        for (position, record) in (0..).zip(records.iter()) {
            self.groups.entry(record.group).or_insert_with(|| name_of(record.group));
            if let RecordKind::Stopped(_) = record.kind {
                last_stops.insert((record.group, record.node), position);
            } else if let RecordKind::Ended { number, .. } = record.kind
                && let Some(sent) = at_position(records, number)
            {
                last_arrivals.insert((record.group, sent.node, record.node), number);
            }
        }
        for number in std::mem::take(&mut self.in_flight).into_values().flatten() {
            let Some(&Record { at, group, node, kind: RecordKind::Sent { to, .. } }) =
                at_position(records, number)
            else {
                continue;
            };
            let is_overtaken = last_arrivals.get(&(group, node, Some(to))).is_some_and(|last| *last > number);
            let has_receiver_stopped = last_stops.get(&(group, Some(to))).is_some_and(|last| *last > number);
            if is_overtaken || has_receiver_stopped {
                records.push(Record {
                    at,
                    group,
                    node: Some(to),
                    kind: RecordKind::Ended { number, delivery: Delivery::Lost },
                });
            }
        }
        records.sort_by_key(|record| record.at);
    }

    /// Returns a node's display name: the server name, followed by the group name unless it is the main
    /// group.
    #[must_use]
    pub fn place(&self, group: GroupId, node: NodeId) -> String {
        place(group.server_of(node), self.groups.get(&group).map_or(MAIN_GROUP, String::as_str))
    }

    /// Returns the workload's history, if the run used a user's workload and kept records.
    #[must_use]
    pub fn story(&self) -> Option<&Story> {
        self.story.as_ref()
    }

    /// Returns whether records are kept. If not, callers can skip formatting them.
    #[must_use]
    pub fn keeps_records(&self) -> bool {
        self.records.is_some()
    }

    /// Mixes `word` into the hash.
    pub(crate) fn fold(&mut self, word: u64) {
        self.hash = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Returns a hash of the events, for checking whether two runs were identical.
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

fn at_position(records: &[Record], position: u64) -> Option<&Record> {
    records.get(usize::try_from(position).ok()?)
}

fn place(server: NodeId, group: &str) -> String {
    if group == MAIN_GROUP { server.to_string() } else { format!("{server} {group}") }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Record { at, group, node, kind } in self.records() {
            let place = node.map_or("-".to_owned(), |node| self.place(*group, node));
            writeln!(f, "{:>12.6} {place:<13} {kind}", at.as_secs_f64())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate::consensus::{Message, Term};

    use super::*;

    #[test]
    fn message_is_lost_only_if_overtaken_or_receiver_stopped() {
        let message = |to, term| Envelope {
            from: NodeId(1),
            to: NodeId(to),
            term: Term(term),
            message: Message::TimeoutNow,
        };
        let mut trace = Trace::new(true);
        let at = Duration::ZERO;
        let group = GroupId::DEFAULT;
        for (to, term) in [(2, 1), (2, 2), (2, 3), (3, 1), (4, 1)] {
            trace.on_sent(at, group, &message(to, term));
        }
        trace.on_received(at, group, &message(2, 2));
        trace.record(at, Some(NodeId(3)), RecordKind::Stopped(String::new()));
        trace.finish(|_| MAIN_GROUP.to_owned());
        let text = trace.to_string();
        let lost: Vec<_> = text.lines().filter_map(|line| Some(line.split_once("lose ")?.1)).collect();
        assert_eq!(lost, ["#0", "#3"]);
    }
}
