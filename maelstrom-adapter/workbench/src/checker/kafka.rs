//! Checker for `kafka`: logs must retain every message at a unique offset, and clients must read the messages
//! in order.
//!
//! Anomalies are named as in Jepsen's checker. The mapping from offsets to messages is reconstructed from all
//! `send` and `poll` responses in the run.

use std::collections::{BTreeMap, BTreeSet};

use super::describe::{SHOWN, count, latencies, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, Problem},
    workload::kafka::{Offset, Reply, Request},
};

type History = [Operation<Request, Reply>];

/// The observed contents of a log. Operations are identified by their index in the history.
#[derive(Default)]
struct Log {
    /// The messages observed at each offset. A correct log has exactly one.
    messages: BTreeMap<Offset, BTreeSet<u32>>,
    /// The offsets observed for each message. A correct log has exactly one.
    offsets: BTreeMap<u32, BTreeSet<Offset>>,
    /// The operation that sent each message.
    sent_by: BTreeMap<u32, usize>,
    /// The first operation that read each message.
    read_by: BTreeMap<u32, usize>,
}

/// An anomaly found in a log.
struct Case<'a> {
    kind: Kind,
    log: &'a str,
    offset: Offset,
    reason: String,
    /// History indices of the offending operations.
    places: Vec<usize>,
}

/// Anomaly types, most severe first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    LostWrite,
    InconsistentOffset,
    Duplicate,
    AbortedRead,
    GarbageRead,
    NonmonotonicSend,
    NonmonotonicPoll,
    PollSkip,
    Unseen,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::LostWrite => "lost write",
            Self::InconsistentOffset => "inconsistent offset",
            Self::Duplicate => "duplicate message",
            Self::AbortedRead => "aborted read",
            Self::GarbageRead => "garbage read",
            Self::NonmonotonicSend => "nonmonotonic send",
            Self::NonmonotonicPoll => "nonmonotonic poll",
            Self::PollSkip => "poll skip",
            Self::Unseen => "unseen message",
        }
    }
}

/// Checks the logs, sends and polls.
pub(crate) fn check(history: &History, names: &Names) -> Findings {
    let logs = logs(history);
    let mut cases: Vec<_> = logs.iter().flat_map(|(key, log)| log.cases(key, history)).collect();
    cases.extend(sends(history));
    cases.extend(polls(history, &logs));
    let mut kinds = BTreeMap::<Kind, Vec<Case<'_>>>::new();
    for case in cases {
        kinds.entry(case.kind).or_default().push(case);
    }
    let problems = kinds.into_iter().map(|(kind, cases)| problem(kind, &cases, history, names)).collect();

    let reads = logs
        .values()
        .flat_map(|log| log.read_by.iter().map(|(message, read)| (log.sent_by.get(message), *read)));
    let delay =
        |(sent, read): (Option<&usize>, usize)| Some(history[read].end.saturating_sub(history[*sent?].end));
    let delays: Vec<_> = reads.filter_map(delay).collect();
    let mut remarks =
        vec![format!("logs: {}, from which {} were read", logs.len(), count(delays.len(), "message"))];
    if !delays.is_empty() {
        remarks.push(format!("time to first read of a message: {}", latencies(delays)));
    }
    Findings { problems, remarks }
}

fn logs(history: &History) -> BTreeMap<&str, Log> {
    let mut logs = BTreeMap::<&str, Log>::new();
    for (place, operation) in history.iter().enumerate() {
        match (&operation.request, &operation.outcome) {
            (Request::Send { key, message }, outcome) => {
                let log = logs.entry(key).or_default();
                log.sent_by.insert(*message, place);
                if let Outcome::Ok(Reply::SendOk { offset }) = outcome {
                    log.put(*offset, *message);
                }
            }
            (_, Outcome::Ok(Reply::PollOk { messages })) => {
                for (key, messages) in messages {
                    let log = logs.entry(key).or_default();
                    for (offset, message) in messages {
                        log.put(*offset, *message);
                        log.read_by.entry(*message).or_insert(place);
                    }
                }
            }
            _ => {}
        }
    }
    logs
}

impl Log {
    fn put(&mut self, offset: Offset, message: u32) {
        self.messages.entry(offset).or_default().insert(message);
        self.offsets.entry(message).or_default().insert(offset);
    }

    /// Returns the operations that sent or read a message.
    fn who(&self, message: u32) -> impl Iterator<Item = usize> {
        [self.sent_by.get(&message), self.read_by.get(&message)].into_iter().flatten().copied()
    }

    fn cases<'a>(&self, log: &'a str, history: &History) -> Vec<Case<'a>> {
        let mut cases = Vec::new();
        let mut note =
            |kind, offset, reason, places: Vec<usize>| cases.push(Case { kind, log, offset, reason, places });
        for (offset, messages) in self.messages.iter().filter(|(_, messages)| messages.len() > 1) {
            let who = messages.iter().flat_map(|message| self.who(*message)).collect();
            note(
                Kind::InconsistentOffset,
                *offset,
                format!("offset {offset} holds messages {messages:?}"),
                who,
            );
        }
        // If a client has read a message, all messages before it in the log should have been read too.
        let read = self.read_by.keys().filter_map(|message| self.offsets[message].first());
        let last_read = read.max().copied();
        for (message, offsets) in &self.offsets {
            let Some(offset) = offsets.last().copied() else { continue };
            let who = self.who(*message).collect();
            if offsets.len() > 1 {
                note(
                    Kind::Duplicate,
                    offset,
                    format!("message {message} appears at offsets {offsets:?}"),
                    who,
                );
            } else if !self.read_by.contains_key(message) {
                let is_lost = last_read.is_some_and(|last| offset < last);
                let kind = if is_lost { Kind::LostWrite } else { Kind::Unseen };
                let but = if is_lost { ", though later ones were read" } else { "" };
                note(kind, offset, format!("message {message} was acknowledged but never read{but}"), who);
            }
        }
        for message in self.read_by.keys() {
            let sent = self.sent_by.get(message).map(|place| &history[*place].outcome);
            let (kind, reason) = match sent {
                None => (Kind::GarbageRead, "was read but never sent"),
                Some(Outcome::Failed(_)) => (Kind::AbortedRead, "was read although the node rejected it"),
                Some(Outcome::Ok(_) | Outcome::Unknown(_)) => continue,
            };
            let offset = self.offsets[message].first().copied().unwrap_or_default();
            note(kind, offset, format!("message {message} {reason}"), self.who(*message).collect());
        }
        cases
    }
}

/// Finds messages whose offsets contradict the order in which one client sent them.
fn sends(history: &History) -> Vec<Case<'_>> {
    let mut cases = Vec::new();
    let mut last = BTreeMap::<(u32, &str), (Offset, usize)>::new();
    for (place, operation) in history.iter().enumerate() {
        let (Request::Send { key, .. }, Some(Reply::SendOk { offset })) =
            (&operation.request, operation.answer())
        else {
            continue;
        };
        let before = last.insert((operation.client, key), (*offset, place));
        if let Some((earlier, sent)) = before.filter(|(earlier, _)| earlier >= offset) {
            cases.push(Case {
                kind: Kind::NonmonotonicSend,
                log: key,
                offset: *offset,
                reason: format!(
                    "a client's message got offset {offset} after its previous message got offset {earlier}"
                ),
                places: vec![sent, place],
            });
        }
    }
    cases
}

/// Finds polls whose messages are not consecutive or do not start at the requested offset.
fn polls<'a>(history: &'a History, logs: &BTreeMap<&str, Log>) -> Vec<Case<'a>> {
    let mut cases = Vec::new();
    for (place, operation) in history.iter().enumerate() {
        let (Request::Poll { offsets }, Some(Reply::PollOk { messages })) =
            (&operation.request, operation.answer())
        else {
            continue;
        };
        for (key, messages) in messages {
            let mut next = offsets.get(key).copied().unwrap_or_default();
            for (offset, _) in messages {
                let mut note = |kind, reason| {
                    cases.push(Case { kind, log: key, offset: *offset, reason, places: vec![place] });
                };
                if *offset < next {
                    note(Kind::NonmonotonicPoll, format!("read offset {offset}, expected {next} or higher"));
                } else if let Some((skipped, _)) = logs[key.as_str()].messages.range(next..*offset).next() {
                    note(Kind::PollSkip, format!("read offset {offset}, expected {skipped}"));
                }
                next = offset.saturating_add(1);
            }
        }
    }
    cases
}

fn problem(kind: Kind, cases: &[Case<'_>], history: &History, names: &Names) -> Problem {
    let mut explanation = String::new();
    for Case { log, offset, reason, places, .. } in cases.iter().take(SHOWN) {
        explanation += &format!("\nin log {log}, {reason}\n");
        for place in places.iter().take(SHOWN) {
            explanation += &line(&history[*place], names, &describe(&history[*place], log, *offset));
        }
    }
    let operations: BTreeSet<_> = cases.iter().flat_map(|case| case.places.iter().copied()).collect();
    let summary = count(cases.len(), kind.name());
    Problem {
        summary,
        explanation: explanation.trim_start().to_owned(),
        operations: operations.into_iter().collect(),
    }
}

/// Describes a send or poll of `log`, showing only the polled messages close to offset `near`.
fn describe(operation: &Operation<Request, Reply>, log: &str, near: Offset) -> String {
    match (&operation.request, operation.answer()) {
        (Request::Send { message, .. }, Some(Reply::SendOk { offset })) => {
            format!("send {message}: offset {offset}")
        }
        (Request::Send { message, .. }, _) => format!("send {message}"),
        (Request::Poll { offsets }, Some(Reply::PollOk { messages })) => {
            let from = offsets.get(log).copied().unwrap_or_default();
            let is_near = |(offset, _): &&(Offset, u32)| offset.abs_diff(near) <= 2;
            let shown = messages.get(log).into_iter().flatten().filter(is_near);
            let shown: Vec<_> = shown.map(|(offset, message)| format!("{offset}: {message}")).collect();
            format!("poll from {from}: …, {}, …", shown.join(", "))
        }
        _ => "another request".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use crate::checker::testing::{failed, names, ok, problems, unknown};

    use super::*;

    fn request(message: u32) -> Request {
        Request::Send { key: "5".to_owned(), message }
    }

    fn send(number: u32, message: u32, offset: Offset) -> Operation<Request, Reply> {
        ok(number, request(message), Reply::SendOk { offset })
    }

    fn poll(number: u32, from: Offset, messages: &[(Offset, u32)]) -> Operation<Request, Reply> {
        let messages = BTreeMap::from([("5".to_owned(), messages.to_vec())]);
        let offsets = BTreeMap::from([("5".to_owned(), from)]);
        ok(number, Request::Poll { offsets }, Reply::PollOk { messages })
    }

    #[track_caller]
    fn assert_found(history: &History, expected: &[&str]) {
        let findings = check(history, &names());
        assert_eq!(problems(&findings), expected, "{findings:#?}");
    }

    #[test]
    fn offset_gaps_and_unknown_outcomes_are_allowed() {
        let history = [
            send(1, 10, 3),
            send(2, 11, 7),
            unknown(3, request(12)),
            unknown(4, request(13)),
            failed(5, request(14)),
        ];
        let polls = [poll(6, 0, &[(3, 10)]), poll(7, 4, &[(7, 11), (9, 12)]), poll(8, 10, &[])];
        assert_found(&[&history[..], &polls].concat(), &[]);
        assert_found(&[], &[]);
    }

    #[test]
    fn lost_and_unseen_messages_are_reported() {
        let sent = [send(1, 10, 0), send(2, 11, 1), send(3, 12, 2)];
        assert_found(&[&sent[..], &[poll(4, 0, &[(0, 10), (1, 11)])]].concat(), &["1 unseen message"]);
        assert_found(&[&sent[..], &[poll(4, 1, &[(1, 11), (2, 12)])]].concat(), &["1 lost write"]);
    }

    #[test]
    fn inconsistent_offsets_and_duplicates_are_reported() {
        let sent = [send(1, 10, 0), send(2, 11, 0)];
        assert_found(
            &[&sent[..], &[poll(3, 0, &[(0, 10)]), poll(4, 0, &[(0, 11)])]].concat(),
            &["1 inconsistent offset"],
        );
        assert_found(&[send(1, 10, 0), poll(3, 0, &[(0, 10), (1, 10)])], &["1 duplicate message"]);
    }

    #[test]
    fn aborted_and_garbage_reads_are_reported() {
        assert_found(&[failed(1, request(10)), poll(2, 0, &[(0, 10)])], &["1 aborted read"]);
        assert_found(&[poll(2, 0, &[(0, 10)])], &["1 garbage read"]);
    }

    #[test]
    fn out_of_order_polls_and_sends_are_reported() {
        let sent =
            || [send(1, 10, 0), send(2, 11, 1), send(3, 12, 2), poll(4, 0, &[(0, 10), (1, 11), (2, 12)])];
        let with = |operation| [&sent()[..], &[operation]].concat();
        assert_found(&with(poll(5, 0, &[(0, 10), (2, 12)])), &["1 poll skip"]);
        assert_found(&with(poll(5, 0, &[(1, 11)])), &["1 poll skip"]);
        assert_found(&with(poll(5, 1, &[(0, 10)])), &["1 nonmonotonic poll"]);
        assert_found(&with(poll(5, 0, &[(0, 10), (0, 10)])), &["1 nonmonotonic poll"]);
        let mut history = sent();
        (history[0].client, history[2].client) = (2, 1);
        history.swap(0, 1);
        assert_found(&history, &["1 nonmonotonic send"]);
    }

    #[test]
    fn problem_report_lists_the_offending_operations() {
        let sent = (0..9).map(|number| send(1 + number, 10 + number, number.into()));
        let read: Vec<_> =
            (0..9).filter(|number| *number != 6).map(|number| (number.into(), 10 + number)).collect();
        let findings = check(&sent.chain([poll(11, 0, &read)]).collect::<Vec<_>>(), &names());
        assert_eq!(problems(&findings), ["1 lost write", "1 poll skip"]);
        let explanation = "\
in log 5, message 16 was acknowledged but never read, though later ones were read
  c7 at n1        7.000000 s … 7.500000 s     send 16: offset 6
";
        assert_eq!(findings.problems[0].explanation, explanation);
        let explanation = "\
in log 5, read offset 7, expected 6
  c11 at n2      11.000000 s … 11.500000 s    poll from 0: …, 5: 15, 7: 17, 8: 18, …
";
        assert_eq!(findings.problems[1].explanation, explanation);
    }
}
