//! Tests the limits on the complexity of client requests.

use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::harness::{Conversation, code};

fn start() -> Conversation {
    Conversation::start(|_, _: IgnoredAny| Ok(()))
}

fn add(element: &Value) -> Value {
    json!({"type": "add", "element": element})
}

fn assert_rejected(answer: &Value, limit: &str) {
    assert_eq!(code(answer), 12);
    assert!(answer["text"].as_str().unwrap().contains(limit), "{answer}");
}

#[test]
fn request_with_too_many_objects_is_rejected() {
    let mut node = start();
    assert_rejected(&node.call(add(&json!(vec![json!({}); 100_000]))), "100000 JSON objects");
    assert_eq!(node.call(add(&json!(vec![json!({}); 99_999])))["type"], "add_ok");
}

#[test]
fn request_with_too_many_values_is_rejected() {
    let mut node = start();
    // The body, its type, its ID and the array are four more values.
    let count = (1 << 20) - 4;
    assert_rejected(&node.call(add(&json!(vec![0; count + 1]))), "1048576 JSON values");
    assert_eq!(node.call(add(&json!(vec![0; count])))["type"], "add_ok");
}

#[test]
fn json_inside_a_string_is_not_counted() {
    let text = r#"\"{},"{"#.repeat(200_000);
    assert_eq!(start().call(add(&json!(text)))["type"], "add_ok");
}

#[test]
fn peer_message_is_exempt_from_request_limits() {
    let mut node = start();
    node.send("n2", &json!({"type": "gossip", "msg_id": 1, "set": vec![json!({}); 200_000]}));
    assert_eq!(node.line()["body"]["type"], "gossip_ok");
}

#[test]
fn request_before_init_is_limited_unless_it_is_from_a_peer() {
    let mut node = Conversation::uninitialized(|_, _: IgnoredAny| Ok(()));
    let padding = vec![json!({}); 100_000];
    let mut init = json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2"], "padding": padding});
    assert_rejected(&node.call(init.clone()), "100000 JSON objects");

    node.ask(add(&json!(padding)));
    node.send("n2", &json!({"type": "gossip", "msg_id": 1, "set": padding}));
    init["padding"].take();
    node.ask(init);
    let mut kinds: Vec<String> = (0..3).map(|_| node.line()["body"]["type"].to_string()).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, [r#""error""#, r#""gossip_ok""#, r#""init_ok""#]);
}
