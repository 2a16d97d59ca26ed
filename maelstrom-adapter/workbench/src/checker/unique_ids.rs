//! Checker for `unique-ids`: no ID may be returned twice.

use std::collections::BTreeMap;

use super::describe::{SHOWN, count, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Problem},
    workload::unique_ids::Reply,
};

/// Finds IDs that were returned more than once.
pub(crate) fn check<Q>(history: &[Operation<Q, Reply>], names: &Names) -> Findings {
    let mut places = BTreeMap::<String, Vec<usize>>::new();
    for (place, operation) in history.iter().enumerate() {
        if let Some(Reply::GenerateOk { id }) = operation.answer() {
            places.entry(id.to_string()).or_default().push(place);
        }
    }
    let mut duplicates: Vec<_> = places.into_iter().filter(|(_, places)| places.len() > 1).collect();
    duplicates.sort_by_key(|(_, places)| places[0]);
    let Some((id, first)) = duplicates.first() else { return Findings::default() };
    let given = |place: &usize| line(&history[*place], names, &format!("got {id}"));
    let lines: String = first.iter().take(SHOWN).map(given).collect();
    let problem = Problem {
        summary: count(duplicates.len(), "duplicate ID"),
        explanation: format!("several requests returned the same ID\n{lines}"),
        operations: duplicates.into_iter().flat_map(|(_, places)| places).collect(),
    };
    Findings { problems: vec![problem], remarks: Vec::new() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::checker::testing::{names, ok, problems};

    use super::*;

    #[test]
    fn duplicate_id_is_reported() {
        let generate = |number, id: Value| ok(number, (), Reply::GenerateOk { id });
        let mut history = vec![generate(1, json!(1)), generate(2, json!("1")), generate(3, json!([1, "n1"]))];
        assert_eq!(check(&history, &names()), Findings::default());
        history.extend([generate(4, json!(7)), generate(5, json!([1, "n1"]))]);
        let findings = check(&history, &names());
        assert_eq!(problems(&findings), ["1 duplicate ID"]);
        assert_eq!(findings.problems[0].operations, [2, 4]);
    }
}
