//! Checker for `echo`: every response must contain the value sent in the request.

use super::describe::{SHOWN, count, line};
use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, Problem, UnknownReason},
    workload::echo::{Reply, Request},
};

/// Compares each response with its request. As in Maelstrom, errors and timeouts also count as wrong
/// responses. Requests to a killed node are ignored, as are all timeouts if `are_paused` is true.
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
            Outcome::Unknown(UnknownReason::TimedOut) => "a timeout".to_owned(),
        };
        wrong.push(place);
        if wrong.len() <= SHOWN {
            explanation += &line(operation, names, &format!("sent {sent:?} and got {received}"));
        }
    }
    let summary = count(wrong.len(), "wrong response");
    let problem = Problem {
        summary,
        explanation: format!("the response must echo the request\n{explanation}"),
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
    fn mismatched_echo_is_reported() {
        let echo = |number: u32, sent: &str, received| {
            ok(number, Request::Echo { echo: sent.to_owned() }, Reply::EchoOk { echo: received })
        };
        let mut history = vec![echo(1, "a", json!("a"))];
        assert_eq!(check(&history, &names(), false), Findings::default());
        history.extend([echo(2, "b", json!("a")), echo(3, "3", json!(3))]);
        let findings = check(&history, &names(), false);
        assert_eq!(problems(&findings), ["2 wrong responses"]);
        assert_eq!(findings.problems[0].operations, [1, 2]);
        assert!(findings.problems[0].explanation.contains("sent \"b\" and got \"a\""), "{findings:?}");
    }

    #[test]
    fn pauses_excuse_timeouts_but_not_errors() {
        let request = || Request::Echo { echo: "a".to_owned() };
        let history = [failed(1, request()), unknown(2, request())];
        assert_eq!(problems(&check(&history, &names(), false)), ["2 wrong responses"]);
        assert_eq!(problems(&check(&history, &names(), true)), ["1 wrong response"]);
    }
}
