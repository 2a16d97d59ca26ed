//! Checker for `broadcast` and `g-set`: every added element must be present at the end of the run. Modeled on
//! Jepsen's `set-full`.
//!
//! An element is **known** once its addition is acknowledged or a client reads it. Later reads that miss it
//! are **stale**, which is allowed because propagation takes time. The element is **lost** if it is missing
//! from the latest reads or from any node's final read.

use std::collections::{BTreeMap, BTreeSet};

use super::describe::{SHOWN, count, latencies, line, list};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Problem},
};

/// The operations on a set.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Request {
    Add(u32),
    Read,
}

/// The results of set operations.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Added,
    Elements(Vec<u32>),
}

type History = [Operation<Request, Reply>];

/// Observations of one element. Operations are identified by their index in the history, which is sorted by
/// invocation time.
#[derive(Default)]
struct Element {
    added_by: Option<usize>,
    /// When the element was first acknowledged or read.
    known: Option<u64>,
    /// The latest read that returned the element; `missed_by` is the latest one that did not.
    seen_by: Option<usize>,
    missed_by: Option<usize>,
    /// The latest final read that did not return the element.
    missed_at_the_end: Option<usize>,
}

impl Element {
    /// Returns the read that proves the element was lost, if any.
    fn lost(&self, history: &History) -> Option<usize> {
        let is_latest = self.missed_by > self.seen_by;
        let missed = if is_latest { self.missed_by } else { self.missed_at_the_end };
        missed.filter(|missed| self.known.is_some_and(|known| history[*missed].call > known))
    }

    fn mark_known(&mut self, time: u64) {
        self.known = Some(self.known.map_or(time, |known| known.min(time)));
    }
}

/// Checks the additions and reads.
pub(crate) fn check(history: &History, names: &Names) -> Findings {
    let elements = elements(history);
    let (mut lost, mut delays) = (Vec::new(), Vec::new());
    for (number, element) in &elements {
        let Some(known) = element.known else { continue };
        if let Some(missed) = element.lost(history) {
            lost.push((*number, element, missed));
        } else if element.seen_by.is_some() {
            delays.push(element.missed_by.map_or(0, |missed| history[missed].call.saturating_sub(known)));
        }
    }
    let problems = [lost_elements(&lost, history, names), wrong_reads(&elements, history, names)];
    let late = delays.iter().filter(|delay| **delay > 0).count();
    let mut remarks =
        vec![format!("elements: {} read, {late} of them initially missing from some reads", delays.len())];
    if !delays.is_empty() {
        remarks
            .push(format!("stable latency (until an element appears in every read): {}", latencies(delays)));
    }
    Findings { problems: problems.into_iter().flatten().collect(), remarks }
}

fn elements(history: &History) -> BTreeMap<u32, Element> {
    let mut elements = BTreeMap::<u32, Element>::new();
    for (place, operation) in history.iter().enumerate() {
        if let Request::Add(number) = operation.request {
            let element = elements.entry(number).or_default();
            element.added_by = Some(place);
            element.known = operation.answer().map(|_| operation.end);
        }
    }
    for (place, operation) in history.iter().enumerate() {
        let Some(Reply::Elements(seen)) = operation.answer() else { continue };
        let mut seen = seen.clone();
        seen.sort_unstable();
        let mut seen = seen.into_iter().peekable();
        for (number, element) in &mut elements {
            while seen.next_if(|seen| seen < number).is_some() {}
            if seen.peek() == Some(number) {
                element.seen_by = Some(place);
                element.mark_known(operation.end);
                continue;
            }
            element.missed_by = Some(place);
            if operation.is_final {
                element.missed_at_the_end = Some(place);
            }
        }
    }
    elements
}

fn lost_elements(lost: &[(u32, &Element, usize)], history: &History, names: &Names) -> Option<Problem> {
    let (number, element, missed) = lost.first()?;
    let told = [(element.added_by, "add"), (element.seen_by, "read saw"), (Some(*missed), "read missed")];
    let mut told: Vec<_> = told.into_iter().filter_map(|(place, what)| Some((place?, what))).collect();
    told.sort_unstable();
    let lines =
        told.into_iter().map(|(place, what)| line(&history[place], names, &format!("{what} {number}")));
    let numbers: Vec<_> = lost.iter().map(|(number, ..)| *number).collect();
    let places = lost.iter().flat_map(|(_, element, missed)| element.added_by.into_iter().chain([*missed]));
    Some(Problem {
        summary: count(lost.len(), "lost element"),
        explanation: format!(
            "{}\nthe first of these was acknowledged or read, but is missing from later reads\n{}",
            list(&numbers),
            lines.collect::<String>()
        ),
        operations: places.collect::<BTreeSet<_>>().into_iter().collect(),
    })
}

/// Finds reads that return a duplicate element or one that was never added.
fn wrong_reads(elements: &BTreeMap<u32, Element>, history: &History, names: &Names) -> Option<Problem> {
    let (mut places, mut lines) = (Vec::new(), String::new());
    for (place, operation) in history.iter().enumerate() {
        let Some(Reply::Elements(seen)) = operation.answer() else { continue };
        let mut unique = BTreeSet::new();
        let is_added = |number: &u32| elements.get(number).is_some_and(|element| element.added_by.is_some());
        let Some(wrong) = seen.iter().find(|number| !unique.insert(**number) || !is_added(number)) else {
            continue;
        };
        places.push(place);
        if places.len() <= SHOWN {
            let what = if is_added(wrong) { "twice" } else { "(never added)" };
            lines += &line(operation, names, &format!("read saw {wrong} {what}"));
        }
    }
    let summary = format!("{} with duplicate or unknown elements", count(places.len(), "read"));
    Some(Problem { summary, explanation: lines, operations: places })
        .filter(|problem| !problem.operations.is_empty())
}

#[cfg(test)]
mod tests {
    use crate::checker::testing::{at_the_end, names, ok, problems, unknown};

    use super::*;

    fn add(number: u32, element: u32) -> Operation<Request, Reply> {
        ok(number, Request::Add(element), Reply::Added)
    }

    fn read(number: u32, elements: &[u32]) -> Operation<Request, Reply> {
        ok(number, Request::Read, Reply::Elements(elements.to_vec()))
    }

    #[track_caller]
    fn assert_found(history: &History, expected: &[&str]) {
        let findings = check(history, &names());
        assert_eq!(problems(&findings), expected, "{findings:#?}");
    }

    #[test]
    fn element_may_be_delayed_but_not_lost() {
        assert_found(&[add(1, 0), read(2, &[]), read(3, &[0])], &[]);
        assert_found(&[add(1, 0), read(2, &[0]), read(3, &[])], &["1 lost element"]);
        assert_found(&[add(1, 0), add(2, 1), read(3, &[0])], &["1 lost element"]);
        assert_found(&[], &[]);
    }

    #[test]
    fn unacknowledged_element_may_be_missing_until_it_is_read() {
        let doubtful = || unknown(1, Request::Add(0));
        assert_found(&[doubtful(), read(2, &[])], &[]);
        assert_found(&[doubtful(), read(2, &[0]), read(3, &[])], &["1 lost element"]);
    }

    #[test]
    fn every_final_read_must_contain_all_elements() {
        let end = |read| [add(1, 0), at_the_end(read), at_the_end(self::read(3, &[0]))];
        assert_found(&end(read(2, &[0])), &[]);
        assert_found(&end(read(2, &[])), &["1 lost element"]);
    }

    #[test]
    fn concurrent_read_may_miss_addition() {
        let mut early = read(1, &[]);
        early.call += 1;
        assert_found(&[add(1, 0), early], &[]);
    }

    #[test]
    fn duplicate_and_unknown_elements_are_reported() {
        assert_found(&[add(1, 0), read(2, &[0, 0])], &["1 read with duplicate or unknown elements"]);
        assert_found(&[add(1, 0), read(2, &[0, 7])], &["1 read with duplicate or unknown elements"]);
    }

    #[test]
    fn lost_element_report_lists_the_reads_that_saw_and_missed_it() {
        let history = [add(1, 0), read(2, &[0]), read(3, &[0]), read(4, &[])];
        let findings = check(&history, &names());
        let explanation = "\
0
the first of these was acknowledged or read, but is missing from later reads
  c1 at n1        1.000000 s … 1.500000 s     add 0
  c3 at n0        3.000000 s … 3.500000 s     read saw 0
  c4 at n1        4.000000 s … 4.500000 s     read missed 0
";
        assert_eq!(findings.problems[0].explanation, explanation);
        assert_eq!(findings.problems[0].operations, [0, 3]);
    }
}
