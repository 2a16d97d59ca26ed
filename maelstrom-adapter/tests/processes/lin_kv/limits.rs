//! Tests the limits on client requests.

use serde_json::{Value, json};

use super::single_node::SingleNode;

fn write(value: &Value) -> Value {
    json!({"type": "write", "key": 1, "value": value})
}

fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |value, _| json!([value]))
}

/// Asserts that the request is rejected as malformed with `reason`, and that the node still serves requests.
fn assert_rejected(node: &mut SingleNode, request: &Value, reason: &str) {
    let reply = node.call(request);
    assert_eq!(reply["code"], 12, "{reply}");
    assert!(reply["text"].as_str().unwrap().contains(reason), "{reply}");
    assert_eq!(node.call(&json!({"type": "read", "key": "ready"}))["value"], 1);
}

fn assert_stored(node: &mut SingleNode, value: &Value) {
    assert_eq!(node.call(&write(value))["type"], "write_ok");
    assert!(node.call(&json!({"type": "read", "key": 1}))["value"] == *value);
}

#[test]
fn oversized_request_is_rejected_before_it_is_parsed() {
    let mut node = SingleNode::start();
    // Parsing would report the missing key.
    let request = json!({"type": "read", "padding": "x".repeat(16 << 20)});
    assert_rejected(&mut node, &request, "the limit is 16 MiB");
}

#[test]
fn command_nested_too_deeply_is_rejected_with_the_limit() {
    let mut node = SingleNode::start();
    // The command itself is the first level.
    assert_stored(&mut node, &nested(99));
    for depth in [100, 110] {
        assert_rejected(&mut node, &write(&nested(depth)), "100 levels");
    }
}

#[test]
fn objects_are_accepted_up_to_the_limit() {
    let mut node = SingleNode::start();
    let rows = |count| json!(vec![json!({"x": 1, "y": 2}); count]);
    // The body itself is the first object.
    assert_stored(&mut node, &rows(99_999));
    assert_rejected(&mut node, &write(&rows(100_000)), "100000 JSON objects");
    assert_rejected(&mut node, &json!({"type": "read", "key": rows(100_000)}), "100000 JSON objects");
}

#[test]
fn integer_that_would_be_rounded_is_rejected() {
    let mut node = SingleNode::start();
    let mut call = |fields: &str| {
        let line = format!(r#"{{"src":"c1","dest":"n1","body":{{"msg_id":1,{fields}}}}}"#);
        node.process.write(format!("{line}\n").as_bytes());
        node.line()["body"].take()
    };
    for fields in [
        r#""type":"write","key":1,"value":[18446744073709551617]"#,
        r#""type":"read","key":-9223372036854775809"#,
    ] {
        let reply = call(fields);
        assert_eq!(reply["code"], 12, "{reply}");
        assert!(reply["text"].as_str().unwrap().contains("would be rounded"), "{reply}");
    }
    assert_eq!(call(r#""type":"write","key":1,"value":100000000000000000000"#)["type"], "write_ok");
}
