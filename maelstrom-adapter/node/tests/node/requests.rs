//! Tests requests and responses.

use std::sync::Barrier;

use maelstrom::{Error, ErrorCode, Node, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::harness::{Conversation, code};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Echo { echo: Value },
    Add { delta: i64 },
    Fail { code: u32 },
    Panic,
    List,
}

fn answer(node: &Node, request: Request) -> Result<Value> {
    match request {
        Request::Echo { echo } => Ok(json!({ "echo": echo })),
        Request::Add { delta } => Ok(json!({ "type": "added", "sum": delta + 1, "who": node.sender() })),
        Request::Fail { code } => Err(Error::new(ErrorCode::from(code), "as you wish")),
        Request::Panic => panic!("the handler was asked to panic"),
        Request::List => Ok(json!([1, 2])),
    }
}

#[test]
fn response_has_handler_fields_and_request_type() {
    let mut node = Conversation::start(answer);
    let echo = json!({"a": [1, null, "ß → 😀"], "b": 0.1});
    assert_eq!(node.call(json!({"type": "echo", "echo": echo})), json!({"type": "echo_ok", "echo": echo}));
    assert_eq!(
        node.call(json!({"type": "add", "delta": 2})),
        json!({"type": "added", "sum": 3, "who": "c1"})
    );
}

#[test]
fn unit_result_yields_empty_response() {
    let mut node = Conversation::start(|_, _: Request| Ok(()));
    assert_eq!(node.call(json!({"type": "echo", "echo": 1})), json!({"type": "echo_ok"}));
}

#[test]
fn errors_use_protocol_codes() {
    let mut node = Conversation::start(answer);
    assert_eq!(code(&node.call(json!({"type": "fail", "code": 1234}))), 1234);
    assert_eq!(code(&node.call(json!({"type": "subtract", "delta": 2}))), 10);
    for malformed in
        [json!({}), json!({"type": 5}), json!({"type": "add"}), json!({"type": "add", "delta": "x"})]
    {
        assert_eq!(code(&node.call(malformed.clone())), 12, "{malformed}");
    }
    assert_eq!(code(&node.call(json!({"type": "panic"}))), 13);
    assert_eq!(code(&node.call(json!({"type": "list"}))), 13, "the response is not an object");
    assert_eq!(node.call(json!({"type": "echo", "echo": 1}))["echo"], 1, "the node keeps serving");
}

#[test]
fn malformed_lines_are_dropped() {
    let mut node = Conversation::start(answer);
    let lines = [
        "hello",
        "",
        "  \r",
        "17",
        "{",
        r#"["src","dest","body"]"#,
        r#"{"src":"c1","dest":"n1"}"#,
        r#"{"src":5,"dest":"n1","body":{"type":"echo","echo":1,"msg_id":1}}"#,
        r#"{"src":"c1","dest":"n1","body":17}"#,
        r#"{"src":"c1","dest":"n1","body":[]}"#,
        r#"{"src":"c1","dest":"n2","body":{"type":"echo","echo":1,"msg_id":1}}"#,
        r#"{"src":"n2","dest":"n1","body":{"type":"echo_ok","echo":1,"in_reply_to":99}}"#,
        // These messages have no `msg_id`, so they get no response.
        r#"{"src":"c1","dest":"n1","body":{"type":"echo","echo":1}}"#,
        r#"{"src":"n2","dest":"n1","body":{"type":"unheard_of"}}"#,
    ];
    for line in lines {
        node.write(line);
    }
    node.write(&"[".repeat(1_000_000));
    assert_eq!(node.call(json!({"type": "echo", "echo": 1}))["echo"], 1);
    let (rest, result) = node.end();
    assert_eq!((rest, result), (vec![], Ok(())));
}

#[test]
fn blocked_handlers_do_not_delay_other_requests() {
    const COUNT: usize = 50;
    let all = Barrier::new(COUNT);
    let mut node = Conversation::start(move |_, request| {
        if matches!(request, Request::Add { .. }) {
            all.wait();
        }
        Ok(())
    });
    for _ in 1..COUNT {
        node.ask(json!({"type": "add", "delta": 1}));
    }
    assert_eq!(node.call(json!({"type": "echo", "echo": 1})), json!({"type": "echo_ok"}));
    node.ask(json!({"type": "add", "delta": 1}));
    for _ in 0..COUNT {
        assert_eq!(node.line()["body"]["type"], "add_ok");
    }
}

#[test]
fn pending_requests_complete_at_eof() {
    let mut node = Conversation::start(answer);
    let asked: Vec<i64> = (0..500).map(|number| node.ask(json!({"type": "echo", "echo": number}))).collect();
    let (rest, result) = node.end();
    let mut answered: Vec<i64> =
        rest.iter().map(|line| line["body"]["in_reply_to"].as_i64().unwrap()).collect();
    answered.sort_unstable();
    assert_eq!((answered, result), (asked, Ok(())));
}
