//! Tests nodes that are killed and restarted on the same directory.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{network::Cluster, single_node::SingleNode};

/// Returns a directory that does not exist yet.
fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("lin-kv-{name}"));
    let _ = std::fs::remove_dir_all(&path);
    path
}

fn init(names: &[&str]) -> Value {
    json!({"type": "init", "node_id": "n1", "node_ids": names})
}

fn write(key: impl Into<Value>, value: impl Into<Value>) -> Value {
    json!({"type": "write", "key": key.into(), "value": value.into()})
}

fn read(key: impl Into<Value>) -> Value {
    json!({"type": "read", "key": key.into()})
}

#[test]
fn killed_node_recovers_from_data_dir() {
    let directory = directory("goes-on");
    for boot in 1..=5 {
        let mut node = SingleNode::on(&directory);
        assert_eq!(node.call(&init(&["n1"]))["type"], "init_ok");
        if boot > 1 {
            assert_eq!(node.call(&read("k"))["value"], json!(boot - 1));
        }
        assert_eq!(node.call(&write("k", boot))["type"], "write_ok");
        // Dropping the node kills it.
    }
}

#[test]
fn shared_data_dir_survives_killing_all_nodes() {
    let mut cluster = Cluster::start_with(3, &["--data-dir", directory("shared").to_str().unwrap()]);
    for boot in 0..4 {
        for (number, node) in ["n1", "n2", "n3"].into_iter().enumerate() {
            assert_eq!(cluster.call_with_retry(node, &write(number, boot))["type"], "write_ok");
        }
        cluster.restart_all();
        for number in 0..3 {
            assert_eq!(cluster.call_with_retry("n2", &read(number))["value"], json!(boot));
        }
    }
    cluster.end();
}

#[test]
fn locked_or_foreign_data_dir_is_rejected() {
    let directory = directory("refused");
    let mut node = SingleNode::on(&directory);
    assert_eq!(node.call(&init(&["n1"]))["type"], "init_ok");

    let mut second = SingleNode::on(&directory);
    let rejection = second.call(&init(&["n1"]));
    assert_eq!(rejection["code"], 13);
    assert!(rejection["text"].as_str().is_some_and(|text| text.contains("is already in use")), "{rejection}");

    drop(node);
    let rejection = second.call(&init(&["n1", "n2"]));
    assert_eq!(rejection["code"], 13);
    assert!(rejection["text"].as_str().is_some_and(|text| text.contains("in cluster [n1]")), "{rejection}");

    // The rejected `init` had no effect.
    assert_eq!(second.call(&init(&["n1"]))["type"], "init_ok");
    assert_eq!(second.call_with_retry(&write("k", 1))["type"], "write_ok");
}

#[test]
fn node_with_corrupt_log_rejects_init() {
    let directory = directory("damaged");
    let mut node = SingleNode::on(&directory);
    assert_eq!(node.call(&init(&["n1"]))["type"], "init_ok");
    for value in 0..100 {
        assert_eq!(node.call_with_retry(&write("a key to look for", value))["type"], "write_ok");
    }
    drop(node);
    corrupt(&directory.join("n1/log"), b"a key to look for");

    let mut node = SingleNode::on(&directory);
    let rejection = node.call(&init(&["n1"]));
    assert_eq!(rejection["code"], 13);
    assert!(
        rejection["text"].as_str().is_some_and(|text| text.contains("is corrupt at offset")),
        "{rejection}"
    );
    node.ask(&read("a key to look for"));
    node.assert_silent();
}

/// Flips a bit in the first occurrence of `text` in the directory's files.
fn corrupt(directory: &Path, text: &[u8]) {
    let place = |bytes: &[u8]| bytes.windows(text.len()).position(|window| window == text);
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    // Windows does not allow reading a locked file.
    let paths = paths.filter(|path| !path.ends_with("lock"));
    let contents = paths.map(|path| (std::fs::read(&path).unwrap(), path));
    let (mut bytes, path) = contents.into_iter().find(|(bytes, _)| place(bytes).is_some()).unwrap();
    let place = place(&bytes).unwrap();
    bytes[place] ^= 1;
    std::fs::write(path, bytes).unwrap();
}
