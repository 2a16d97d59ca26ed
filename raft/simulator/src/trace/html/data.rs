//! The JSON data embedded in the trace page.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::{
    Count,
    plan::Plan,
    trace::Report,
    trace::{Record, RecordKind, Story, Trace, place},
    violation::Violation,
};

#[derive(Serialize)]
pub(super) struct PageData<'a> {
    seed: u64,
    profile: &'a str,
    /// The names of the nodes that appear in the trace. Each has its own column.
    nodes: Vec<String>,
    servers: usize,
    clients: usize,
    violation: Option<Broken<'a>>,
    story: Option<&'a Story>,
    /// The actions of the plan, each with its time in microseconds and a description.
    actions: Vec<(u64, String)>,
    /// Event counts.
    counts: Vec<(&'static str, u64)>,
    /// How many earlier records were left out.
    left_out: usize,
    records: Vec<Row<'a>>,
}

/// The maximum number of records on a page. A browser can draw this many without a delay.
const RECORDS_MAX: usize = 100_000;

#[derive(Serialize)]
struct Broken<'a> {
    guarantee: &'a str,
    message: &'a str,
    at: u64,
    node: Option<String>,
}

#[derive(Serialize)]
struct Row<'a> {
    /// The time in microseconds.
    at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(flatten)]
    what: RowKind<'a>,
}

#[derive(Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum RowKind<'a> {
    Sent { number: u64, to: String, text: &'a str },
    Ended { number: u64, delivery: &'a str },
    Role { term: u64, role: String, leader: Option<u64> },
    Committed { index: u64 },
    Applied { index: u64 },
    Durable { index: u64 },
    Snapshot { index: u64 },
    Started,
    Stopped { text: &'a str },
    Paused { on: bool },
    Client { client: usize, text: &'a str },
    Action { text: &'a str },
    Violation { text: &'a str },
}

pub(super) fn of<'a>(plan: &'a Plan, report: &'a Report) -> PageData<'a> {
    let (left_out, records) = latest(report.trace.records());
    let nodes: BTreeSet<_> = records
        .clone()
        .filter_map(|record| Some((record.group, record.group.server_of(record.node?))))
        .collect();
    let servers: BTreeSet<_> = nodes.iter().map(|(_, server)| server).collect();
    let counts = Count::ALL.iter().map(|count| (count.name(), report.counts.of(*count)));
    PageData {
        seed: plan.seed,
        profile: &plan.profile,
        servers: servers.len(),
        nodes: nodes.iter().map(|(group, server)| report.trace.place(*group, *server)).collect(),
        clients: plan.clients.count,
        violation: report.violation.as_ref().map(broken),
        story: report.trace.story(),
        actions: plan
            .actions
            .iter()
            .map(|planned| (micros(planned.at), planned.action.to_string()))
            .collect(),
        counts: counts.filter(|(_, count)| *count > 0).collect(),
        left_out,
        records: records.map(|record| row(&report.trace, record)).collect(),
    }
}

/// Returns the number of omitted records, and the latest records. If a message's `Sent` record is omitted,
/// its `Ended` record is omitted too.
fn latest(records: &[Record]) -> (usize, impl Iterator<Item = &Record> + Clone) {
    let left_out = records.len().saturating_sub(RECORDS_MAX);
    let shown = &records[left_out..];
    let sent_number =
        |record: &Record| if let RecordKind::Sent { number, .. } = record.kind { Some(number) } else { None };
    let first_sent = if left_out == 0 { Some(0) } else { shown.iter().find_map(sent_number) };
    let is_shown = move |record: &&Record| {
        let RecordKind::Ended { number, .. } = record.kind else { return true };
        first_sent.is_some_and(|first| number >= first)
    };
    (left_out, shown.iter().filter(is_shown))
}

fn broken(violation: &Violation) -> Broken<'_> {
    Broken {
        guarantee: violation.guarantee,
        message: &violation.message,
        at: micros(violation.at),
        node: violation.node.map(|server| place(server, &violation.group)),
    }
}

fn row<'a>(trace: &Trace, record: &'a Record) -> Row<'a> {
    Row {
        at: micros(record.at),
        node: record.node.map(|node| trace.place(record.group, node)),
        what: row_kind(trace, record),
    }
}

fn row_kind<'a>(trace: &Trace, record: &'a Record) -> RowKind<'a> {
    match &record.kind {
        RecordKind::Sent { number, to, text, .. } => {
            RowKind::Sent { number: *number, to: trace.place(record.group, *to), text }
        }
        RecordKind::Ended { number, delivery } => {
            RowKind::Ended { number: *number, delivery: delivery.words() }
        }
        RecordKind::Role { term, role, leader } => {
            RowKind::Role { term: term.0, role: role.to_string(), leader: leader.map(|leader| leader.0) }
        }
        RecordKind::Committed(index) => RowKind::Committed { index: index.0 },
        RecordKind::Applied(index) => RowKind::Applied { index: index.0 },
        RecordKind::Durable(index) => RowKind::Durable { index: index.0 },
        RecordKind::Snapshot(index) => RowKind::Snapshot { index: index.0 },
        RecordKind::Started => RowKind::Started,
        RecordKind::Stopped(text) => RowKind::Stopped { text },
        RecordKind::Paused(on) => RowKind::Paused { on: *on },
        RecordKind::Client { client, text } => RowKind::Client { client: *client, text },
        RecordKind::Action(text) => RowKind::Action { text },
        RecordKind::Violation(text) => RowKind::Violation { text },
    }
}

fn micros(at: std::time::Duration) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate::{GroupId, NodeId};

    use super::*;
    use crate::trace::Delivery;

    #[test]
    fn page_keeps_the_latest_records_and_drops_orphaned_message_ends() {
        let record = |kind| Record { at: Duration::ZERO, group: GroupId::MAIN, node: Some(NodeId(1)), kind };
        let sent = |number| record(RecordKind::Sent { number, to: NodeId(2), text: String::new() });
        let arrived = |number| record(RecordKind::Ended { number, delivery: Delivery::Arrived });
        let pairs = RECORDS_MAX as u64 / 2;
        let mut records: Vec<_> = (1..=pairs).flat_map(|number| [sent(number), arrived(number)]).collect();
        assert_eq!((latest(&records).0, latest(&records).1.count()), (0, RECORDS_MAX));
        records.push(record(RecordKind::Started));
        let (left_out, shown) = latest(&records);
        assert_eq!((left_out, shown.count()), (1, RECORDS_MAX - 1), "without the end of the first message");
    }
}
