//! Tests the messages between nodes.

use std::time::Duration;

use maelstrom::{ErrorCode, Node, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::harness::{Conversation, code};

const LONG: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Send,
    Broadcast,
    Deliver,
    Call,
    Hurry,
    Neighbours,
    Remind,
    Tick { number: u32 },
}

fn answer(node: &Node, request: Request) -> Result<Value> {
    match request {
        Request::Send => node.send("n2", Request::Tick { number: 1 }),
        Request::Broadcast => node.broadcast(Request::Tick { number: 2 }),
        Request::Deliver => node.deliver("n2", Request::Tick { number: 3 }),
        Request::Call => return node.call("n2", json!({ "type": "square", "of": 3 }), LONG),
        Request::Hurry => return node.call("n2", json!({ "type": "square" }), Duration::ZERO),
        Request::Neighbours => return Ok(json!({ "neighbours": node.neighbours() })),
        Request::Remind => node.after(Duration::from_millis(1), Request::Tick { number: 4 }),
        Request::Tick { number } => node.send("c9", json!({ "number": number, "from": node.sender() })),
    }
    Ok(json!({}))
}

#[test]
fn one_way_message_has_no_msg_id() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "send"}));
    assert_eq!(node.line(), json!({"src": "n1", "dest": "n2", "body": {"type": "tick", "number": 1}}));
    assert_eq!(node.answer_to(id), json!({"type": "send_ok"}));
}

#[test]
fn response_reaches_waiting_handler() {
    let mut node = Conversation::start(answer);
    let (first, second) = (node.ask(json!({"type": "call"})), node.ask(json!({"type": "call"})));
    let (one, other) = (node.line(), node.line());
    assert_eq!((&one["dest"], &one["body"]["of"]), (&json!("n2"), &json!(3)));
    let number = |line: &Value| line["body"]["msg_id"].as_i64().unwrap();
    assert_ne!(number(&one), number(&other));
    node.send("n2", &json!({"type": "square_ok", "in_reply_to": number(&other), "square": 9}));
    let answer = node.line()["body"].take();
    assert_eq!((&answer["type"], &answer["square"]), (&json!("square_ok"), &json!(9)));
    let error = json!({"type": "error", "in_reply_to": number(&one), "code": 22, "text": "no"});
    node.send("n2", &error);
    let rejected = if answer["in_reply_to"] == first { second } else { first };
    assert_eq!(code(&node.answer_to(rejected)), 22, "the call's error is propagated");
}

#[test]
fn call_times_out_without_response() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "hurry"}));
    let call = node.line();
    let answer = node.answer_to(id);
    assert_eq!(code(&answer), 0);
    assert!(answer["text"].as_str().unwrap().contains("n2 did not respond"), "{answer}");
    node.send("n2", &json!({"type": "square_ok", "in_reply_to": call["body"]["msg_id"]}));
    assert_eq!(
        node.call(json!({"type": "neighbours"}))["type"],
        "neighbours_ok",
        "a late response is ignored"
    );
}

#[test]
fn pending_calls_fail_at_the_end_of_input() {
    let mut node = Conversation::start(answer);
    node.ask(json!({"type": "call"}));
    node.line();
    let (rest, result) = node.end();
    assert_eq!((rest.len(), &rest[0]["body"]["code"], result), (1, &json!(13), Ok(())));
}

#[test]
fn deliver_retransmits_until_acknowledged() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "deliver"}));
    let first = node.line();
    assert_eq!(node.answer_to(id), json!({"type": "deliver_ok"}));
    let again = node.line();
    assert_eq!(again, first, "a retransmission keeps its msg_id, so that it can be deduplicated");
    let msg_id = &first["body"]["msg_id"];
    let not_yet =
        json!({"type": "error", "in_reply_to": msg_id, "code": ErrorCode::TemporarilyUnavailable.number()});
    node.send("n2", &not_yet);
    assert_eq!(node.line(), first);
}

#[test]
fn neighbors_default_to_all_until_topology_arrives() {
    let mut node = Conversation::start(answer);
    assert_eq!(node.call(json!({"type": "neighbours"}))["neighbours"], json!(["n2", "n3"]));
    let topology = json!({"n1": ["n3"], "n2": [], "n3": ["n1"]});
    assert_eq!(node.call(json!({"type": "topology", "topology": topology})), json!({"type": "topology_ok"}));
    assert_eq!(node.call(json!({"type": "neighbours"}))["neighbours"], json!(["n3"]));
}

#[test]
fn broadcast_skips_sender() {
    let mut node = Conversation::start(answer);
    node.send("n3", &json!({"type": "broadcast"}));
    assert_eq!(node.line()["dest"], "n2");
    let id = node.ask(json!({"type": "broadcast"}));
    assert_eq!((&node.line()["dest"], &node.line()["dest"]), (&json!("n2"), &json!("n3")));
    assert_eq!(node.answer_to(id), json!({"type": "broadcast_ok"}));
}

#[test]
fn timer_sends_message_to_self() {
    let mut node = Conversation::start(answer);
    node.send("c1", &json!({"type": "remind"}));
    assert_eq!(node.line()["body"], json!({"number": 4, "from": "n1"}));
}

#[test]
fn periodic_timer_waits_for_handler() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type", rename_all = "snake_case")]
    enum Timer {
        Init {},
        Tick {},
    }
    let is_busy = std::sync::Mutex::new(());
    let mut node = Conversation::uninitialized(move |node, request| {
        match request {
            Timer::Init {} => node.every(Duration::from_millis(1), Timer::Tick {}),
            Timer::Tick {} => {
                let alone = is_busy.try_lock().is_ok_and(|_alone| {
                    std::thread::sleep(Duration::from_millis(5));
                    true
                });
                node.send("c9", json!({ "alone": alone }));
            }
        }
        Ok(())
    });
    assert_eq!(node.call(json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]}))["type"], "init_ok");
    for _ in 0..5 {
        assert_eq!(node.line()["body"]["alone"], true);
    }
}
