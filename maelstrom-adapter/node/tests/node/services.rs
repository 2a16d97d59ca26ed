//! Tests the service clients against mock services.

use maelstrom::{Node, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::harness::{Conversation, code};

#[derive(Clone, Copy, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Read,
    Write,
    Cas,
    Create,
    Update,
    Timestamp,
    WriteLww,
}

fn answer(node: &Node, request: Request) -> Result<Value> {
    // On a busy machine, the tests may be too slow for the default timeout.
    let timeout = std::time::Duration::from_secs(3600);
    let store = node.seq_kv().with_timeout(timeout);
    match request {
        Request::Read => return Ok(json!({ "value": store.read::<u32>(["a", "b"])? })),
        Request::Write => store.write("key", 1)?,
        Request::WriteLww => node.lww_kv().with_timeout(timeout).write("key", 1)?,
        Request::Cas => store.cas("key", 1, 2)?,
        Request::Create => store.cas_or_create("key", 1, 2)?,
        Request::Update => return Ok(json!({ "new": store.update("key", |old| old.unwrap_or(10) + 1)? })),
        Request::Timestamp => return Ok(json!({ "timestamp": node.lin_tso()? })),
    }
    Ok(json!({}))
}

/// Expects the node to send `request` to a service, and responds with `answer`.
fn serve(node: &mut Conversation, service: &str, request: &Value, answer: &Value) {
    let mut line = node.line();
    let msg_id = line["body"].as_object_mut().unwrap().remove("msg_id").unwrap();
    assert_eq!((&line["dest"], &line["body"]), (&json!(service), request));
    let mut answer = answer.clone();
    answer["in_reply_to"] = msg_id;
    node.send(service, &answer);
}

fn error(code: u32) -> Value {
    json!({"type": "error", "code": code, "text": "no"})
}

#[test]
fn requests_follow_the_protocol_of_each_service() {
    let mut node = Conversation::start(answer);
    let exchanges = [
        ("read", json!({"type": "read", "key": ["a", "b"]}), json!({"type": "read_ok", "value": 5})),
        ("write", json!({"type": "write", "key": "key", "value": 1}), json!({"type": "write_ok"})),
        ("cas", json!({"type": "cas", "key": "key", "from": 1, "to": 2}), json!({"type": "cas_ok"})),
        (
            "create",
            json!({"type": "cas", "key": "key", "from": 1, "to": 2, "create_if_not_exists": true}),
            json!({"type": "cas_ok"}),
        ),
    ];
    for (kind, request, reply) in exchanges {
        let id = node.ask(json!({"type": kind}));
        serve(&mut node, "seq-kv", &request, &reply);
        assert_eq!(node.answer_to(id)["type"], format!("{kind}_ok"));
    }
    let id = node.ask(json!({"type": "write_lww"}));
    serve(
        &mut node,
        "lww-kv",
        &json!({"type": "write", "key": "key", "value": 1}),
        &json!({"type": "write_ok"}),
    );
    assert_eq!(node.answer_to(id)["type"], "write_lww_ok");
    let id = node.ask(json!({"type": "timestamp"}));
    serve(&mut node, "lin-tso", &json!({"type": "ts"}), &json!({"type": "ts_ok", "ts": 7}));
    assert_eq!(node.answer_to(id)["timestamp"], 7);
}

#[test]
fn missing_key_reads_as_none_and_other_errors_propagate() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "read"}));
    serve(&mut node, "seq-kv", &json!({"type": "read", "key": ["a", "b"]}), &error(20));
    assert_eq!(node.answer_to(id), json!({"type": "read_ok", "value": null}));
    let id = node.ask(json!({"type": "cas"}));
    serve(&mut node, "seq-kv", &json!({"type": "cas", "key": "key", "from": 1, "to": 2}), &error(22));
    assert_eq!(code(&node.answer_to(id)), 22);
}

#[test]
fn update_is_retried_after_a_cas_conflict() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "update"}));
    let read = json!({"type": "read", "key": "key"});
    let cas = |from: Value, to| json!({"type": "cas", "key": "key", "from": from, "to": to, "create_if_not_exists": true});
    serve(&mut node, "seq-kv", &read, &error(20));
    serve(&mut node, "seq-kv", &cas(json!(null), 11), &error(22));
    serve(&mut node, "seq-kv", &read, &json!({"type": "read_ok", "value": 20}));
    serve(&mut node, "seq-kv", &cas(json!(20), 21), &json!({"type": "cas_ok"}));
    assert_eq!(node.answer_to(id), json!({"type": "update_ok", "new": 21}));
}

#[test]
fn update_with_an_unknown_outcome_is_not_retried() {
    let mut node = Conversation::start(answer);
    let id = node.ask(json!({"type": "update"}));
    serve(&mut node, "seq-kv", &json!({"type": "read", "key": "key"}), &error(20));
    let line = node.line();
    node.send("seq-kv", &json!({"type": "error", "code": 13, "in_reply_to": line["body"]["msg_id"]}));
    assert_eq!(code(&node.answer_to(id)), 13);
}
