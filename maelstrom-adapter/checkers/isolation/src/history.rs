//! Records a history's anomalies and formats their explanations.

use std::{collections::HashSet, fmt::Debug};

use crate::{
    Anomaly, Order, Outcome, Step, Transaction,
    cycles::{Dependency, cycles},
    graph::{Graph, Kind},
    report::{Finding, Report},
    versions::Versions,
    writes::Write,
};

/// A history and the anomalies found in it.
pub(crate) struct History<'a, K, V, R> {
    pub(crate) transactions: &'a [Transaction<K, V, R>],
    pub(crate) report: Report,
    /// The verbs for a write, in the present and the past tense.
    pub(crate) verbs: (&'static str, &'static str),
    /// Formats a read result.
    pub(crate) show: fn(&R) -> String,
}

/// Labels for the transactions in an example: T1, T2 and so on.
pub(crate) struct Names<'a>(&'a [usize]);

impl Names<'_> {
    pub(crate) fn of(&self, transaction: usize) -> String {
        let position = self.0.iter().position(|other| *other == transaction);
        position.map_or_else(|| "another transaction".to_owned(), |position| format!("T{}", position + 1))
    }
}

impl<K: Debug, V: Debug, R> History<'_, K, V, R> {
    /// Records an anomaly involving `transactions`. Calls `reason` only for the first occurrence of each
    /// anomaly.
    pub(crate) fn note(
        &mut self,
        anomaly: Anomaly,
        mut transactions: Vec<usize>,
        reason: impl FnOnce(&Self, &Names<'_>) -> String,
    ) {
        if let Some(finding) = self.report.findings.iter_mut().find(|finding| finding.anomaly == anomaly) {
            finding.count += 1;
            return;
        }
        let mut seen = HashSet::new();
        transactions.retain(|transaction| seen.insert(*transaction));
        let names = Names(&transactions);
        let lines =
            transactions.iter().map(|index| format!("  {}: {}\n", names.of(*index), self.describe(*index)));
        let explanation = lines.collect::<String>() + &reason(self, &names);
        self.report.findings.push(Finding { anomaly, transactions, count: 1, explanation });
    }

    /// Records an anomaly if `write` should not have been visible to the reader. `is_latest` is true if it is
    /// the most recent write that the read observed.
    pub(crate) fn examine_read(&mut self, (reader, step): (usize, usize), write: &Write, is_latest: bool) {
        let writer = write.transaction;
        let (anomaly, but) = if self.transactions[writer].outcome == Outcome::Aborted {
            (Anomaly::G1a, "aborted")
        } else if writer == reader && write.step > step {
            (Anomaly::FutureRead, "made that write after the read")
        } else if writer != reader && !write.is_last && is_latest {
            (Anomaly::G1b, "modified the object again before committing")
        } else {
            return;
        };
        self.note(anomaly, vec![writer, reader], |history, names| {
            let (reader, writer) = (names.of(reader), names.of(writer));
            format!("  {reader} saw that {writer} {}, but {writer} {but}.", history.write(write))
        });
    }

    /// Finds lost updates and dependency cycles, and returns the final report.
    pub(crate) fn judge(mut self, versions: &Versions<'_>) -> Report {
        for version in versions.all.iter().filter(|version| version.updates.len() > 1) {
            let updates = || version.updates.iter().map(|write| &versions.writes[*write]);
            self.note(
                Anomaly::LostUpdate,
                updates().map(|write| write.transaction).collect(),
                |history, _| {
                    let writes = updates().map(|write| history.write(write)).collect::<Vec<_>>();
                    format!(
                        "  These transactions all updated the same version when they {}.",
                        writes.join(", and ")
                    )
                },
            );
        }
        self.report.findings.sort_by_key(|finding| finding.anomaly);

        let mut graph = Graph::new(self.transactions.len());
        versions.link(&mut graph);
        graph.link_by_time(self.transactions);
        for cycle in cycles(&graph) {
            let transactions = cycle.steps.iter().map(|step| step.before).collect();
            self.note(cycle.anomaly, transactions, |history, names| {
                let reasons = cycle.steps.iter().map(|step| history.explain(versions, step, names));
                reasons.collect::<Vec<_>>().join("\n")
                    + "\n  These dependencies form a cycle, so no serial order exists."
            });
        }
        self.report
    }

    fn step(&self, write: &Write) -> &Step<K, V, R> {
        &self.transactions[write.transaction].steps[write.step]
    }

    /// Describes a write in the past tense.
    fn write(&self, write: &Write) -> String {
        match self.step(write) {
            Step::Write(key, value) => format!("{} {value:?} to {key:?}", self.verbs.1),
            Step::Read(key, _) => format!("read {key:?}"),
        }
    }

    fn describe(&self, transaction: usize) -> String {
        let transaction = &self.transactions[transaction];
        let Transaction { client, call, outcome, steps } = transaction;
        let end = match outcome {
            Outcome::Committed(answer) => format!("{:.6} s", answer.as_secs_f64()),
            Outcome::Aborted => "aborted".to_owned(),
            Outcome::Unknown => "unknown".to_owned(),
        };
        let steps = steps.iter().map(|step| match step {
            Step::Write(key, value) => format!("{} {value:?} to {key:?}", self.verbs.0),
            Step::Read(key, _) if transaction.answer().is_none() => format!("read {key:?}"),
            Step::Read(key, seen) => format!("read {key:?}: {}", (self.show)(seen)),
        });
        let steps = steps.collect::<Vec<_>>().join(", ");
        format!("client {client:<3} {:>12.6} s … {end:<14}  {steps}", call.as_secs_f64())
    }

    /// Explains why one transaction comes before another.
    fn explain(&self, versions: &Versions<'_>, step: &Dependency, names: &Names<'_>) -> String {
        let Dependency { before, after, kind, version } = *step;
        let written = versions.write(version).map(|write| self.write(write));
        let next = versions
            .all
            .get(version)
            .into_iter()
            .flat_map(|version| version.next.iter().chain(version.inferred_next.keys()));
        let mut next = next.map(|write| &versions.writes[*write]).filter(|write| write.transaction == after);
        let replaced = next.next().map(|write| self.write(write)).unwrap_or_default();
        let (one, other) = (names.of(before), names.of(after));
        let reason = match kind {
            Kind::Ww => format!("{other} {replaced} after {one} {}", written.unwrap_or_default()),
            Kind::Wr => format!("{other} saw that {one} {}", written.unwrap_or_default()),
            Kind::Rw => format!("{one} did not see that {other} {replaced}"),
            Kind::InferredWw(order) => {
                format!("{other} {replaced} after {one} {}, {}", written.unwrap_or_default(), evidence(order))
            }
            Kind::InferredRw(order) => {
                format!("{one} read a version from before {other} {replaced}, {}", evidence(order))
            }
            Kind::Process => "the same client ran it earlier".to_owned(),
            Kind::Realtime | Kind::Onwards => format!("it completed before {other} started"),
        };
        format!("  {one} comes before {other}: {reason}.")
    }
}

/// Explains how the order of two versions was inferred.
const fn evidence(order: Order) -> &'static str {
    match order {
        Order::Data => "because a transaction that saw the earlier value's writer accessed the later value",
        Order::Process => "because one client accessed the two values in this order",
        Order::Realtime => {
            "because an access to the earlier value completed before an access to the later value started"
        }
    }
}
