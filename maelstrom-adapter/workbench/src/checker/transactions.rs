//! Checker for `txn-list-append` and `txn-rw-register`: transactions must satisfy the requested consistency
//! models.
//!
//! The [`isolation`] crate detects the anomalies. This module converts the history to its input format.

use std::time::Duration;

use isolation::{Model, NotUnique, Report, Transaction, check_lists, check_registers};

use crate::history::{Findings, Operation, Outcome, Problem};
use crate::workload::transaction::{Held, Reply, Request, Step};

/// A value type that [`isolation`] can check.
pub(crate) trait Checked: Held + Clone {
    /// The result of a read.
    type Seen;

    /// Converts the result of a read. `None` means that the key does not exist.
    fn seen(value: Option<Self>) -> Self::Seen;

    /// Checks a history of transactions on values of this type.
    fn judge(history: &[Transaction<u32, u32, Self::Seen>]) -> Result<Report, NotUnique>;
}

impl Checked for Vec<u32> {
    type Seen = Self;

    fn seen(value: Option<Self>) -> Self {
        value.unwrap_or_default()
    }

    fn judge(history: &[Transaction<u32, u32, Self>]) -> Result<Report, NotUnique> {
        check_lists(history)
    }
}

impl Checked for u32 {
    type Seen = Option<Self>;

    fn seen(value: Option<Self>) -> Option<Self> {
        value
    }

    fn judge(history: &[Transaction<u32, u32, Option<Self>>]) -> Result<Report, NotUnique> {
        check_registers(history)
    }
}

/// Reports the anomalies that the models forbid as problems, and all others as remarks.
pub(crate) fn check<V: Checked>(history: &[Operation<Request<V>, Reply<V>>], models: &[Model]) -> Findings {
    let transactions: Vec<_> = history.iter().map(transaction).collect();
    let report = match V::judge(&transactions) {
        Ok(report) => report,
        Err(error) => {
            return Findings {
                problems: vec![Problem { summary: error.to_string(), ..Problem::default() }],
                remarks: Vec::new(),
            };
        }
    };
    let mut findings = Findings::default();
    for finding in report.findings() {
        let broken: Vec<_> =
            models.iter().filter(|model| model.forbids(finding.anomaly)).map(Model::to_string).collect();
        let summary = format!("{}, {}", finding.anomaly, finding.anomaly.meaning());
        if broken.is_empty() {
            findings.remarks.push(format!("allowed anomaly: {summary}"));
            continue;
        }
        findings.problems.push(Problem {
            summary,
            explanation: format!("violates {}\n{}\n", broken.join(" and "), finding.explanation),
            operations: finding.transactions.clone(),
        });
    }
    findings
}

fn transaction<V: Checked>(operation: &Operation<Request<V>, Reply<V>>) -> Transaction<u32, u32, V::Seen> {
    let client = usize::try_from(operation.client).unwrap_or(usize::MAX);
    let call = Duration::from_nanos(operation.call);
    let (Request::Txn { txn }, outcome) = (&operation.request, &operation.outcome);
    let steps = |txn: &[Step<V>]| txn.iter().cloned().map(step).collect();
    match outcome {
        Outcome::Ok(Reply::TxnOk { txn }) => {
            Transaction::committed(client, call, Duration::from_nanos(operation.end), steps(txn))
        }
        Outcome::Failed(_) => Transaction::aborted(client, call, steps(txn)),
        Outcome::Unknown(_) => Transaction::unknown(client, call, steps(txn)),
    }
}

fn step<V: Checked>(step: Step<V>) -> isolation::Step<u32, u32, V::Seen> {
    match step {
        Step::Read { key, value } => isolation::Step::Read(key, V::seen(value)),
        Step::Write { key, value } => isolation::Step::Write(key, value),
    }
}

#[cfg(test)]
mod tests {
    use crate::checker::testing::{failed, ok, problems};

    use super::*;

    fn txn<V: Clone>(number: u32, steps: &[Step<V>]) -> Operation<Request<V>, Reply<V>> {
        ok(number, Request::Txn { txn: steps.to_vec() }, Reply::TxnOk { txn: steps.to_vec() })
    }

    fn write<V>(key: u32, value: u32) -> Step<V> {
        Step::Write { key, value }
    }

    #[test]
    fn stale_read_violates_only_strict_serializability() {
        let history = [txn(1, &[write(5, 1)]), txn(2, &[Step::Read { key: 5, value: None::<Vec<u32>> }])];
        let findings = check(&history, &[Model::StrictSerializable]);
        let summary = "G-single-realtime, a transaction failed to observe an earlier write (read skew)";
        assert_eq!(problems(&findings), [summary]);
        assert_eq!(findings.problems[0].operations, [1, 0]);
        assert!(
            findings.problems[0].explanation.starts_with("violates strict-serializable\n  T1: client 2 ")
        );
        let findings = check(&history, &[Model::Serializable]);
        assert_eq!(problems(&findings), [""; 0]);
        assert_eq!(findings.remarks, [format!("allowed anomaly: {summary}")]);
    }

    #[test]
    fn aborted_register_read_is_reported() {
        let read = |value| Step::Read { key: 5, value };
        let aborted = failed(1, Request::Txn { txn: vec![write(5, 1)] });
        let history =
            [aborted, txn(2, &[write(5, 2)]), txn(3, &[read(Some(2_u32))]), txn(4, &[read(Some(1))])];
        assert_eq!(problems(&check(&history[..3], &[Model::StrictSerializable])), [""; 0]);
        let findings = check(&history, &[Model::ReadCommitted, Model::Serializable]);
        assert!(problems(&findings)[0].starts_with("G1a, "), "{findings:?}");
        assert!(findings.problems[0].explanation.starts_with("violates read-committed and serializable\n"));
    }
}
