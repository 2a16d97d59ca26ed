//! Checks `echo`: each node must answer every request with the value that it was sent.

use super::describe::{SHOWN, count, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, Problem, UnknownReason},
    workload::echo::{Reply, Request},
};

/// Compares each answer with its request. As in Maelstrom, an error or a timeout is a wrong answer too. A
/// node that was killed is excused, and so are all timeouts if nodes `are_paused`.
pub(crate) fn check(history: &[Operation<Request, Reply>], names: &Names, are_paused: bool) -> Findings {
    let mut wrong = Vec::new();
    let mut explanation = String::new();
    for (place, operation) in history.iter().enumerate() {
        let Request::Echo { echo: sent } = &operation.request;
        let received = match &operation.outcome {
            Outcome::Ok(Reply::EchoOk { echo }) if echo == sent => continue,
            Outcome::Unknown(UnknownReason::NodeKilled) => continue,
            Outcome::Unknown(UnknownReason::TimedOut) if are_paused => continue,
            Outcome::Ok(Reply::EchoOk { echo }) => echo.to_string(),
            Outcome::Failed(code) | Outcome::Unknown(UnknownReason::Error(code)) => format!("error {code}"),
            Outcome::Unknown(UnknownReason::TimedOut) => "no answer in time".to_owned(),
        };
        wrong.push(place);
        if wrong.len() <= SHOWN {
            explanation += &line(operation, names, &format!("sent {sent:?} and got {received}"));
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

    use crate::checker::testing::{failed, names, ok, problems, unknown};

    use super::*;

    #[test]
    fn an_echo_is_what_was_sent() {
        let echo = |number: u32, sent: &str, received| {
            ok(number, Request::Echo { echo: sent.to_owned() }, Reply::EchoOk { echo: received })
        };
        let mut history = vec![echo(1, "a", json!("a"))];
        assert_eq!(check(&history, &names(), false), Findings::default());
        history.extend([echo(2, "b", json!("a")), echo(3, "3", json!(3))]);
        let findings = check(&history, &names(), false);
        assert_eq!(problems(&findings), ["2 wrong answers"]);
        assert_eq!(findings.problems[0].operations, [1, 2]);
        assert!(findings.problems[0].explanation.contains("sent \"b\" and got \"a\""), "{findings:?}");
    }

    #[test]
    fn errors_are_wrong_answers_and_timeouts_too_unless_nodes_are_paused() {
        let request = || Request::Echo { echo: "a".to_owned() };
        let history = [failed(1, request()), unknown(2, request())];
        assert_eq!(problems(&check(&history, &names(), false)), ["2 wrong answers"]);
        assert_eq!(problems(&check(&history, &names(), true)), ["1 wrong answer"]);
    }
}
