//! Checks `lin-kv`: every key must be a linearizable register.
//!
//! The crate [`linearizability`] finds out whether the operations of a key can be ordered. It checks each key alone,
//! which is correct because linearizability is local. If there is no order, `explain` finds the smallest window that
//! shows it.

mod explain;
mod model;
mod values;

use std::collections::BTreeMap;
use std::time::Duration;

use linearizability::is_linearizable;

use super::describe::line;
use crate::{
    cluster::node_names::Names,
    history::{Findings, KEY_DOES_NOT_EXIST, Operation, Outcome, Problem},
    workload::lin_kv::{Reply, Request},
};

use explain::Conflict;
use model::{Action, Register};
use values::Values;

/// For each key, the positions of its operations in the history.
type Places = BTreeMap<u32, Vec<usize>>;

/// Checks each key alone.
pub(crate) fn check(history: &[Operation<Request, Reply>], names: &Names) -> Findings {
    let mut values = Values::default();
    let mut keys: BTreeMap<u32, Vec<model::Operation>> = BTreeMap::new();
    let mut places = Places::new();
    for (place, operation) in history.iter().enumerate() {
        let key = operation.request.key();
        places.entry(key).or_default().push(place);
        keys.entry(key).or_default().extend(register_operation(operation, &mut values));
    }
    let is_broken =
        |operations: &Vec<model::Operation>| !is_linearizable::<Register>(operations, &[Register::MISSING]);
    let broken: Vec<u32> = keys.iter().filter(|(_, key)| is_broken(key)).map(|(key, _)| *key).collect();
    let mut findings = Findings::default();
    for (rank, key) in broken.into_iter().enumerate() {
        // Only the first one is explained, because this takes time.
        let conflict = if rank == 0 { conflict(&keys[&key]) } else { None };
        let operations = places.remove(&key).unwrap_or_default();
        let tell = |told: &model::Operation| {
            let is_it = |operation: &&Operation<_, _>| {
                usize::try_from(operation.client) == Ok(told.client)
                    && Duration::from_nanos(operation.call) == told.call
            };
            let operation = operations.iter().map(|place| &history[*place]).find(is_it);
            operation
                .map(|operation| line(operation, names, &describe(told.action, &values)))
                .unwrap_or_default()
        };
        findings.problems.push(Problem {
            summary: format!("key {key} is not linearizable"),
            explanation: conflict.map(|conflict| conflict.describe(tell)).unwrap_or_default(),
            operations,
        });
    }
    findings
}

fn describe(action: Action, values: &Values) -> String {
    match action {
        Action::Read(Some(value)) => format!("read → {}", values.text(value)),
        Action::Read(None) => "read → key does not exist".to_owned(),
        Action::Write(value) => format!("write {}", values.text(value)),
        Action::Cas { from, to } => format!("cas {} → {}", values.text(from), values.text(to)),
    }
}

/// Returns the smallest window of the operations of one key that cannot be ordered. The key does not exist at the
/// beginning.
fn conflict(operations: &[model::Operation]) -> Option<Conflict> {
    let error = linearizability::check::<Register>(operations, &Register::MISSING).err()?;
    Some(explain::conflict(operations, &error.operations))
}

/// Converts an operation to one on a register. Returns `None` if it has definitely failed.
fn register_operation(
    operation: &Operation<Request, Reply>,
    values: &mut Values,
) -> Option<model::Operation> {
    let mut id = |number: u8| values.intern(&number.into());
    let action = match (operation.request, &operation.outcome) {
        (Request::Read { .. }, Outcome::Ok(Reply::ReadOk { value })) => {
            Action::Read(Some(values.intern(value)))
        }
        // The error for a missing key is the result of a read.
        (Request::Read { .. }, _) => Action::Read(None),
        (Request::Write { value, .. }, _) => Action::Write(id(value)),
        (Request::Cas { from, to, .. }, _) => Action::Cas { from: id(from), to: id(to) },
    };
    let end = Some(Duration::from_nanos(operation.end));
    let answer = match operation.outcome {
        Outcome::Ok(_) => end,
        Outcome::Failed(KEY_DOES_NOT_EXIST) if matches!(action, Action::Read(_)) => end,
        Outcome::Failed(_) => return None,
        Outcome::Unknown(_) => None,
    };
    let client = usize::try_from(operation.client).unwrap_or(usize::MAX);
    Some(model::Operation { client, call: Duration::from_nanos(operation.call), answer, action })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::checker::testing::names;
    use crate::history::UnknownReason;

    use super::*;

    fn operation(request: Request, call: u64, outcome: Outcome<Reply>) -> Operation<Request, Reply> {
        Operation { client: 1, row: 0, node: 0, call, end: call + 1, is_final: false, request, outcome }
    }

    const WRITE: Request = Request::Write { key: 0, value: 1 };
    const READ: Request = Request::Read { key: 0 };

    #[test]
    fn a_read_of_a_written_key_that_finds_nothing_is_a_conflict() {
        let written = operation(WRITE, 1, Outcome::Ok(Reply::WriteOk {}));
        let missing = |call| operation(READ, call, Outcome::Failed(KEY_DOES_NOT_EXIST));
        assert_eq!(check(&[missing(0), written.clone()], &names()).problems, []);
        let problems = check(&[written, missing(3)], &names()).problems;
        assert_eq!(problems[0].summary, "key 0 is not linearizable");
        assert_eq!((problems.len(), &problems[0].operations), (1, &vec![0, 1]));
        assert!(problems[0].explanation.contains("key does not exist"), "{problems:?}");
    }

    #[test]
    fn failed_operations_had_no_effect_and_unknown_ones_may() {
        let problems = |outcome| {
            let read = operation(READ, 3, Outcome::Ok(Reply::ReadOk { value: json!(1) }));
            check(&[operation(WRITE, 1, outcome), read], &names()).problems.len()
        };
        assert_eq!(problems(Outcome::Unknown(UnknownReason::TimedOut)), 0);
        assert_eq!(problems(Outcome::Failed(11)), 1);
    }
}
