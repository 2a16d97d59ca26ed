//! Tests `init`, and messages that arrive before it.

use std::sync::atomic::{AtomicBool, Ordering};

use maelstrom::{Error, ErrorCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::harness::{Conversation, code};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Init {},
    Who,
}

#[test]
fn messages_that_come_before_init_are_handled_after_it() {
    let mut node = Conversation::uninitialized(|node, request: Value| {
        Ok(json!({ "me": node.name(), "you": node.sender(), "all": node.names(), "was": request["type"] }))
    });
    let early = node.ask(json!({"type": "who"}));
    let init = node.ask(json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n0"]}));
    // A handler that accepts any JSON also receives `init`.
    assert_eq!(node.answer_to(init)["type"], "init_ok");
    let answer = json!({"type": "who_ok", "me": "n1", "you": "c1", "all": ["n1", "n0"], "was": "who"});
    assert_eq!(node.answer_to(early), answer);
}

#[test]
fn requests_are_rejected_if_input_ends_before_init() {
    let mut node = Conversation::uninitialized(|_, _: Request| Ok(()));
    node.ask(json!({"type": "who"}));
    let (rest, result) = node.end();
    assert_eq!((rest.len(), &rest[0]["body"]["code"], result), (1, &json!(11), Ok(())));
}

#[test]
fn init_variant_is_handled_first() {
    let is_ready = AtomicBool::new(false);
    let mut node = Conversation::uninitialized(move |_, request| match request {
        Request::Init {} => {
            std::thread::sleep(std::time::Duration::from_millis(50));
            is_ready.store(true, Ordering::Relaxed);
            Ok(json!({}))
        }
        Request::Who => Ok(json!({ "ready": is_ready.load(Ordering::Relaxed) })),
    });
    let init = node.ask(json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]}));
    let who = node.ask(json!({"type": "who"}));
    assert_eq!(node.answer_to(init), json!({"type": "init_ok"}));
    assert_eq!(node.answer_to(who), json!({"type": "who_ok", "ready": true}));
}

#[test]
fn init_handler_error_is_sent_as_response() {
    let mut node = Conversation::uninitialized(|_, request| match request {
        Request::Init {} => Err(Error::new(ErrorCode::Crash, "the disk is full")),
        Request::Who => Ok(()),
    });
    let init = json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]});
    assert_eq!(node.call(init)["text"], "the disk is full");
}

#[test]
fn invalid_init_is_rejected_and_a_later_valid_one_is_accepted() {
    let mut node = Conversation::uninitialized(|_, _: Request| Ok(()));
    let mistakes = [
        (json!({"type": "init"}), "node_id"),
        (json!({"type": "init", "node_id": "n1"}), "node_ids"),
        (json!({"type": "init", "node_id": "n1", "node_ids": []}), "missing from"),
        (json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2", "n2"]}), "twice"),
        (json!({"type": "init", "node_id": "n1", "node_ids": ["n1", ""]}), "empty name"),
        (json!({"type": "init", "node_id": 1, "node_ids": ["n1"]}), "string"),
    ];
    for (init, problem) in mistakes {
        let answer = node.call(init.clone());
        assert_eq!(code(&answer), 12, "{init}");
        assert!(answer["text"].as_str().unwrap().contains(problem), "{init}: {answer}");
    }
    let init = json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]});
    assert_eq!(node.call(init.clone()), json!({"type": "init_ok"}));
    assert_eq!(node.call(init), json!({"type": "init_ok"}), "a duplicate init is accepted");
    assert_eq!(code(&node.call(json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2"]}))), 12);
}
