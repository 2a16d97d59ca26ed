//! Checks `echo`: each node must answer with the value that it was sent.

use super::describe::{SHOWN, count, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Problem},
    workload::echo::{Reply, Request},
};

/// Compares each answer with its request.
pub(crate) fn check(history: &[Operation<Request, Reply>], names: &Names) -> Findings {
    let mut wrong = Vec::new();
    let mut explanation = String::new();
    for (place, operation) in history.iter().enumerate() {
        let Request::Echo { echo: sent } = &operation.request;
        let Some(Reply::EchoOk { echo: received }) = operation.answer() else { continue };
        if received != sent {
            wrong.push(place);
            if wrong.len() <= SHOWN {
                explanation += &line(operation, names, &format!("sent {sent:?} and got {received}"));
            }
        }
    }
    let summary = count(wrong.len(), "wrong answer");
    let problem = Problem {
        summary,
        explanation: format!("an echo is what was sent\n{explanation}"),
        operations: wrong,
    };
    let problems = if problem.operations.is_empty() { Vec::new() } else { vec![problem] };
    Findings { problems, remarks: Vec::new() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::checker::testing::{names, ok, problems};

    use super::*;

    #[test]
    fn an_echo_is_what_was_sent() {
        let echo = |number: u32, sent: &str, received| {
            ok(number, Request::Echo { echo: sent.to_owned() }, Reply::EchoOk { echo: received })
        };
        let mut history = vec![echo(1, "a", json!("a"))];
        assert_eq!(check(&history, &names()), Findings::default());
        history.extend([echo(2, "b", json!("a")), echo(3, "3", json!(3))]);
        let findings = check(&history, &names());
        assert_eq!(problems(&findings), ["2 wrong answers"]);
        assert_eq!(findings.problems[0].operations, [1, 2]);
        assert!(findings.problems[0].explanation.contains("sent \"b\" and got \"a\""), "{findings:?}");
    }
}
