//! Tests the responses and error handling of a single `lin-kv` process.

use std::{
    io::{Read as _, Write as _},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    process::{SILENCE, TIMEOUT, spawn},
    single_node::SingleNode,
};

fn alive(node: &mut SingleNode) {
    assert_eq!(node.call(&json!({"type": "read", "key": "ready"})), json!({"type": "read_ok", "value": 1}));
}

/// Returns an error response's code. Asserts that it has a non-empty `text` and no extra fields.
fn code(reply: &Value) -> i64 {
    assert_eq!(reply["type"], "error", "{reply}");
    assert!(reply["text"].as_str().is_some_and(|text| !text.is_empty()), "{reply}");
    assert_eq!(reply.as_object().unwrap().len(), 3, "{reply}");
    reply["code"].as_i64().unwrap()
}

#[test]
fn read_write_and_cas_follow_workload_protocol() {
    let mut node = SingleNode::start();
    assert_eq!(code(&node.call(&json!({"type": "read", "key": 1}))), 20);
    assert_eq!(code(&node.call(&json!({"type": "cas", "key": 1, "from": 1, "to": 2}))), 20);
    assert_eq!(node.call(&json!({"type": "write", "key": 1, "value": null})), json!({"type": "write_ok"}));
    assert_eq!(node.call(&json!({"type": "read", "key": 1})), json!({"type": "read_ok", "value": null}));
    assert_eq!(code(&node.call(&json!({"type": "cas", "key": 1, "from": 1, "to": 2}))), 22);
    assert_eq!(
        node.call(&json!({"type": "cas", "key": 1, "from": null, "to": 2})),
        json!({"type": "cas_ok"})
    );
    assert_eq!(node.call(&json!({"type": "read", "key": 1})), json!({"type": "read_ok", "value": 2}));
    let creating = json!({"type": "cas", "key": 2, "from": 1, "to": 7, "create_if_not_exists": true});
    assert_eq!(node.call(&creating), json!({"type": "cas_ok"}));
    assert_eq!(code(&node.call(&creating)), 22);
}

#[test]
fn json_keys_and_values_round_trip() {
    let mut node = SingleNode::start();
    let value = r#"[0.30000000000000004,1.0,-1,18446744073709551615,"\u0041→",{"b":[],"a":null}]"#;
    let value: Value = serde_json::from_str(value).unwrap();
    let key: Value = serde_json::from_str(r#"{ "y" : [ 2 ], "\u0078" : 1 }"#).unwrap();
    assert_eq!(node.call(&json!({"type": "write", "key": key, "value": value}))["type"], "write_ok");
    let read = node.call(&json!({"type": "read", "key": {"x": 1, "y": [2]}}));
    assert_eq!(read, json!({"type": "read_ok", "value": value}));
    assert_eq!(code(&node.call(&json!({"type": "read", "key": "1"}))), 20);
}

#[test]
fn malformed_lines_are_dropped_and_the_node_keeps_running() {
    let mut node = SingleNode::start();
    let lines: [&[u8]; 14] = [
        b"hello\n",
        b"\n",
        b"   \r\n",
        b"{\n",
        b"17\n",
        b"[\"src\",\"dest\",\"body\"]\n",
        b"\xff\xfe\x00\n",
        b"{\"src\":\"c\xff\",\"dest\":\"n1\",\"body\":{\"type\":\"read\",\"key\":1,\"msg_id\":1}}\n",
        b"{\"src\":\"c1\",\"dest\":\"n1\"}\n",
        b"{\"src\":5,\"dest\":\"n1\",\"body\":{\"type\":\"read\",\"key\":1,\"msg_id\":1}}\n",
        b"{\"src\":\"c1\",\"dest\":\"n1\",\"body\":17}\n",
        // A request without `msg_id`, which cannot get a response.
        b"{\"src\":\"c1\",\"dest\":\"n1\",\"body\":{\"type\":\"read\",\"key\":1}}\n",
        // A reply to a request that does not exist.
        b"{\"src\":\"c1\",\"dest\":\"n1\",\"body\":{\"type\":\"read_ok\",\"in_reply_to\":99,\"msg_id\":1,\"key\":1}}\n",
        // A message for another node.
        b"{\"src\":\"c1\",\"dest\":\"n2\",\"body\":{\"type\":\"read\",\"key\":1,\"msg_id\":1}}\n",
    ];
    for line in lines {
        node.process.write(line);
    }
    node.process.write(format!("{}\n", "[".repeat(1_000_000)).as_bytes());
    node.assert_silent();
    alive(&mut node);
}

#[test]
fn invalid_requests_get_definite_errors() {
    let mut node = SingleNode::start();
    assert_eq!(code(&node.call(&json!({"type": "delete", "key": 1}))), 10);
    assert_eq!(code(&node.call(&json!({"type": "append_request", "raft": "AAAA"}))), 10);
    let malformed = [
        json!({}),
        json!({"type": 5}),
        json!({"type": "read"}),
        json!({"type": "write", "key": 1}),
        json!({"type": "cas", "key": 1, "from": 1}),
        json!({"type": "cas", "key": 1, "from": 1, "to": 2, "create_if_not_exists": "yes"}),
    ];
    for body in malformed {
        assert_eq!(code(&node.call(&body)), 12, "{body}");
    }
    alive(&mut node);
}

#[test]
fn node_sends_no_responses_before_init() {
    let mut node = SingleNode::uninitialized();
    let early = node.ask(&json!({"type": "delete", "key": 1}));
    node.process.send(
        &json!({"src": "n2", "dest": "n1", "body": {"type": "heartbeat", "msg_id": 5, "raft": "AAAA"}}),
    );
    node.assert_silent();
    let init = node.ask(&json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2"]}));
    let answers = std::iter::repeat_with(|| node.line()).filter(|line| line["dest"] == "c1").take(2);
    let answers: Vec<Value> = answers.map(|line| line["body"]["in_reply_to"].clone()).collect();
    assert_eq!(answers, [init, early]);
}

#[test]
fn uninitialized_node_rejects_requests_at_eof() {
    let mut node = SingleNode::uninitialized();
    let early = node.ask(&json!({"type": "read", "key": 1}));
    let (lines, (status, log)) = (node.lines.clone(), node.process.end());
    assert!(status.success(), "{log}");
    let line = lines.recv().unwrap();
    assert_eq!((&line["body"]["in_reply_to"], &line["body"]["code"]), (&json!(early), &json!(11)));
}

#[test]
fn invalid_init_is_rejected_and_a_later_valid_one_is_accepted() {
    let mut node = SingleNode::uninitialized();
    let mistakes = [
        (json!({"type": "init"}), "node_id"),
        (json!({"type": "init", "node_id": "n1"}), "node_ids"),
        (json!({"type": "init", "node_id": "n1", "node_ids": []}), "missing from"),
        (json!({"type": "init", "node_id": "n1", "node_ids": ["n2", "n3"]}), "missing from"),
        (json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2", "n2"]}), "twice"),
        (json!({"type": "init", "node_id": 1, "node_ids": ["n1"]}), "a string"),
    ];
    for (init, problem) in mistakes {
        let reply = node.call(&init);
        assert_eq!(code(&reply), 12, "{init}");
        assert!(reply["text"].as_str().unwrap().contains(problem), "{init}: {reply}");
    }
    let init = json!({"type": "init", "node_id": "n1", "node_ids": ["n1"]});
    assert_eq!(node.call(&init), json!({"type": "init_ok"}));
    assert_eq!(node.call(&init), json!({"type": "init_ok"}), "a duplicate init is accepted");
    let other = json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2"]});
    assert_eq!(code(&node.call(&other)), 12);
    while node.call(&json!({"type": "write", "key": "ready", "value": 1}))["code"] == 11 {}
    alive(&mut node);
}

#[test]
fn node_names_can_be_arbitrary_strings() {
    let mut node = SingleNode::uninitialized();
    let name = "ein \"Knoten\" → 😀\n";
    let body = json!({"type": "init", "msg_id": 1, "node_id": name, "node_ids": ["zwei", name]});
    node.process.send(&json!({"src": "c\\1", "dest": name, "body": body}));
    // Raft runs on its own thread, so the node may request votes before it responds to `init`.
    let (mut answer, mut has_asked) = (None, false);
    let deadline = Instant::now() + TIMEOUT;
    while answer.is_none() || !has_asked {
        // Vote requests keep arriving even if the response never does.
        assert!(Instant::now() < deadline, "no response to init within {TIMEOUT:?}");
        let mut line = node.line();
        assert_eq!(line["src"], name);
        match line["dest"].as_str() {
            Some("c\\1") => answer = Some(line["body"].take()),
            Some("zwei") => has_asked = true,
            _ => panic!("no such receiver: {line}"),
        }
    }
    assert_eq!(answer, Some(json!({"type": "init_ok", "in_reply_to": 1})));
}

#[test]
fn requests_are_rejected_without_quorum() {
    let mut node = SingleNode::uninitialized();
    node.ask(&json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2", "n3"]}));
    let write = node.ask(&json!({"type": "write", "key": 1, "value": 1}));
    let read = node.ask(&json!({"type": "read", "key": 1}));
    let mut answered = Vec::new();
    let deadline = Instant::now() + TIMEOUT;
    while answered.len() < 2 {
        // Vote requests keep arriving even if the responses never do.
        assert!(Instant::now() < deadline, "only {answered:?} were rejected within {TIMEOUT:?}");
        let line = node.line();
        let id = line["body"]["in_reply_to"].as_i64();
        if line["dest"] == "c1" && line["body"]["type"] == "error" {
            assert_eq!(line["body"]["code"], 11, "{line}");
            answered.extend(id);
        }
    }
    answered.sort_unstable();
    assert_eq!(answered, [write, read]);
}

#[test]
fn large_body_is_accepted_up_to_limit() {
    let mut node = SingleNode::start();
    let large = "x".repeat(10 << 20);
    assert_eq!(node.call(&json!({"type": "write", "key": 1, "value": large})), json!({"type": "write_ok"}));
    assert_eq!(node.call(&json!({"type": "read", "key": 1}))["value"], json!(large));
    let too_large = "x".repeat(17 << 20);
    assert_eq!(code(&node.call(&json!({"type": "write", "key": 1, "value": too_large}))), 12);
    alive(&mut node);
}

#[test]
fn node_survives_oversized_line() {
    let mut node = SingleNode::start();
    let piece = vec![b'x'; 1 << 20];
    node.process
        .write(b"{\"src\":\"c1\",\"dest\":\"n1\",\"body\":{\"type\":\"read\",\"msg_id\":1,\"key\":\"");
    for _ in 0..70 {
        node.process.write(&piece);
    }
    node.process.write(b"\"}}\n");
    alive(&mut node);
    let (status, log) = node.process.end();
    assert!(status.success() && log.contains("skip"), "{log}");
}

#[test]
fn node_drains_requests_and_exits_at_eof() {
    let mut node = SingleNode::start();
    let ids: Vec<i64> =
        (0..500).map(|number| node.ask(&json!({"type": "write", "key": number, "value": number}))).collect();
    let (lines, (status, log)) = (node.lines.clone(), node.process.end());
    assert!(status.success(), "{log}");
    let replies: Vec<Value> = lines.iter().collect();
    let answered: Vec<i64> =
        replies.iter().map(|line| line["body"]["in_reply_to"].as_i64().unwrap()).collect();
    assert_eq!(answered, ids);
    assert!(replies.iter().all(|line| line["body"]["type"] == "write_ok"));
}

#[test]
fn node_exits_cleanly_without_init() {
    let node = SingleNode::uninitialized();
    let (status, log) = node.process.end();
    assert!(status.success(), "{log}");
}

#[test]
fn last_line_without_newline_is_handled() {
    let mut node = SingleNode::start();
    node.process.write(
        b"{\"src\":\"c1\",\"dest\":\"n1\",\"body\":{\"type\":\"read\",\"msg_id\":1,\"key\":\"ready\"}}",
    );
    let (lines, (status, _)) = (node.lines.clone(), node.process.end());
    assert!(status.success());
    assert_eq!(lines.recv_timeout(Duration::from_secs(5)).unwrap()["body"]["value"], 1);
}

#[test]
fn node_survives_malformed_peer_messages() {
    let mut node = SingleNode::uninitialized();
    node.ask(&json!({"type": "init", "node_id": "n1", "node_ids": ["n1", "n2", "n3"]}));
    while node.line()["body"]["type"] != "init_ok" {}
    let bodies = [
        json!({"type": "append_request", "raft": "§"}),
        json!({"type": "append_request", "raft": "AAAA"}),
        json!({"type": "append_request", "raft": ""}),
        json!({"type": "append_request", "raft": 17, "msg_id": 5}),
        json!({"type": "append_request", "raft": {"a": 1}, "msg_id": 5}),
    ];
    for body in bodies {
        node.process.send(&json!({"src": "n2", "dest": "n1", "body": body}));
    }
    thread::sleep(SILENCE);
    let answered = node.lines.try_iter().any(|line| line["body"].get("in_reply_to").is_some());
    assert!(!answered, "peer messages must not get a response");
    let id = node.ask(&json!({"type": "delete", "key": 1}));
    let reply = node.lines.iter().find(|line| line["body"]["in_reply_to"] == id).unwrap();
    assert_eq!(reply["body"]["code"], 10);
}

#[test]
fn node_exits_with_an_error_when_stdout_is_closed() {
    let mut child = spawn();
    drop(child.stdout.take());
    let mut stdin = child.stdin.take().unwrap();
    // Keep stdin open and keep sending requests, because a reply can still be written at first: a process
    // spawned by another test briefly holds a copy of the pipe.
    let asking = thread::spawn(move || {
        let line = r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1}}"#;
        while writeln!(stdin, "{line}").is_ok() {
            thread::sleep(Duration::from_millis(10));
        }
    });
    let mut log = String::new();
    child.stderr.take().unwrap().read_to_string(&mut log).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert!(log.contains("cannot write responses"), "{log}");
    asking.join().unwrap();
}

#[test]
fn blocked_stderr_does_not_stall_node() {
    let mut child = spawn();
    let (mut stdin, mut stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let (sender, output) = crossbeam_channel::bounded(1);
    thread::spawn(move || {
        let body = json!({"type": "init", "msg_id": 1, "node_id": "n1", "node_ids": ["n1"]});
        // The node logs a warning per invalid line, which is enough to fill the stderr pipe.
        let input =
            format!("{}{}\n", "invalid\n".repeat(3_000), json!({"src": "c1", "dest": "n1", "body": body}));
        stdin.write_all(input.as_bytes()).unwrap();
        drop(stdin);
        let mut text = String::new();
        stdout.read_to_string(&mut text).unwrap();
        sender.send(text)
    });
    let output = output.recv_timeout(TIMEOUT);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(output.unwrap().contains("init_ok"));
}
