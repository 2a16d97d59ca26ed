//! Checker for `lin-kv`: every key must behave as a linearizable register.
//!
//! The [`linearizability`] crate determines whether a key's operations can be ordered. It checks each key
//! independently, which is sound because linearizability is a local property. If no valid order exists,
//! `explain` finds the smallest window that demonstrates the violation.

mod explain;
mod model;
mod values;

use std::time::Duration;

use linearizability::{Limits, Verdict, check_by_key};

use super::describe::line;
use crate::{
    cluster::node_names::Names,
    history::{Findings, KEY_DOES_NOT_EXIST, Operation, Outcome, Problem},
    workload::lin_kv::{Reply, Request},
};

use model::{Action, Register, Store};
use values::Values;

/// A model operation and its key.
type StoreOperation = linearizability::Operation<(u32, Action)>;

/// Checks each key independently and reports the first one that is not linearizable.
pub(crate) fn check(history: &[Operation<Request, Reply>], names: &Names) -> Findings {
    let mut values = Values::default();
    let all: Vec<_> =
        history.iter().filter_map(|operation| store_operation(operation, &mut values)).collect();
    let verdict = check_by_key::<Store, _>(&all, &Register::MISSING, |(key, _)| *key, Limits::default());
    // Without limits, the verdict is never unknown.
    let Verdict::NotLinearizable(error) = verdict else { return Findings::default() };
    let key = error.unexplained.action.0;
    let of_key = |operations: &[StoreOperation]| -> Vec<model::Operation> {
        let own = operations.iter().filter(|operation| operation.action.0 == key);
        own.map(|o| model::Operation { client: o.client, call: o.call, answer: o.answer, action: o.action.1 })
            .collect()
    };
    let conflict = explain::conflict(&of_key(&all), &of_key(&error.operations));
    let operations: Vec<_> =
        (0..history.len()).filter(|place| history[*place].request.key() == key).collect();
    let tell = |told: &model::Operation| {
        let is_it = |operation: &&Operation<_, _>| {
            usize::try_from(operation.client) == Ok(told.client)
                && Duration::from_nanos(operation.call) == told.call
        };
        let operation = operations.iter().map(|place| &history[*place]).find(is_it);
        operation.map(|operation| line(operation, names, &describe(told.action, &values))).unwrap_or_default()
    };
    let explanation = conflict.describe(tell);
    let problem = Problem { summary: format!("key {key} is not linearizable"), explanation, operations };
    Findings { problems: vec![problem], remarks: Vec::new() }
}

fn describe(action: Action, values: &Values) -> String {
    match action {
        Action::Read(Some(value)) => format!("read → {}", values.text(value)),
        Action::Read(None) => "read → key does not exist".to_owned(),
        Action::Write(value) => format!("write {}", values.text(value)),
        Action::Cas { from, to } => format!("cas {} → {}", values.text(from), values.text(to)),
    }
}

/// Converts a history operation to a model operation. Returns `None` if it definitely failed.
fn store_operation(operation: &Operation<Request, Reply>, values: &mut Values) -> Option<StoreOperation> {
    let mut id = |number: u8| values.intern(&number.into());
    let action = match (operation.request, &operation.outcome) {
        (Request::Read { .. }, Outcome::Ok(Reply::ReadOk { value })) => {
            Action::Read(Some(values.intern(value)))
        }
        // A key-does-not-exist error counts as a read result.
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
    let action = (operation.request.key(), action);
    Some(StoreOperation { client, call: Duration::from_nanos(operation.call), answer, action })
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
    fn missing_key_after_write_is_a_conflict() {
        let written = operation(WRITE, 1, Outcome::Ok(Reply::WriteOk {}));
        let missing = |call| operation(READ, call, Outcome::Failed(KEY_DOES_NOT_EXIST));
        assert_eq!(check(&[missing(0), written.clone()], &names()).problems, []);
        let problems = check(&[written, missing(3)], &names()).problems;
        assert_eq!(problems[0].summary, "key 0 is not linearizable");
        assert_eq!((problems.len(), &problems[0].operations), (1, &vec![0, 1]));
        assert!(problems[0].explanation.contains("key does not exist"), "{problems:?}");
    }

    #[test]
    fn unknown_write_may_be_visible_but_failed_write_may_not() {
        let problems = |outcome| {
            let read = operation(READ, 3, Outcome::Ok(Reply::ReadOk { value: json!(1) }));
            check(&[operation(WRITE, 1, outcome), read], &names()).problems.len()
        };
        assert_eq!(problems(Outcome::Unknown(UnknownReason::TimedOut)), 0);
        assert_eq!(problems(Outcome::Failed(11)), 1);
    }
}
