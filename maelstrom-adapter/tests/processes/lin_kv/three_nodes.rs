//! Tests three `lin-kv` processes with an unreliable network.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::network::{Cluster, Fate};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn write(key: impl Into<Value>, value: impl Into<Value>) -> Value {
    json!({"type": "write", "key": key.into(), "value": value.into()})
}

fn read(key: impl Into<Value>) -> Value {
    json!({"type": "read", "key": key.into()})
}

#[test]
fn any_node_serves_reads_and_writes() {
    let mut cluster = Cluster::start(3);
    for (number, node) in NODES.into_iter().enumerate() {
        assert_eq!(cluster.call_with_retry(node, &write("k", number))["type"], "write_ok");
        for reader in NODES {
            assert_eq!(
                cluster.call_with_retry(reader, &read("k"))["value"],
                json!(number),
                "{node} wrote, {reader} reads"
            );
        }
    }
    cluster.end();
}

#[test]
fn reads_write_nothing_to_the_log() {
    let mut cluster = Cluster::start(3);
    cluster.call_with_retry("n1", &write("k", 1));
    loop {
        cluster.run_for(Duration::from_millis(300));
        let (appends, elections) = (cluster.count("append_request"), cluster.count("vote_request"));
        for node in NODES.into_iter().cycle().take(30) {
            assert_eq!(cluster.call_with_retry(node, &read("k"))["value"], 1);
        }
        // Retry if there was an election, because a new leader appends an entry.
        if cluster.count("vote_request") == elections {
            assert_eq!(cluster.count("append_request"), appends);
            break;
        }
    }
    cluster.end();
}

#[test]
fn forwarded_write_is_deduplicated() {
    let mut cluster = Cluster::start(3);
    cluster.fate =
        |message| if message["body"]["type"] == "propose" { Fate::DeliverAndKeep } else { Fate::Deliver };
    let mut doubled = 0;
    for round in 0..10 {
        // At least two of the three nodes must forward the write.
        for node in NODES {
            assert_eq!(
                cluster.call_with_retry(node, &write("k", format!("{node} {round}")))["type"],
                "write_ok"
            );
        }
        assert_eq!(cluster.call_with_retry("n1", &write("k", round))["type"], "write_ok");
        doubled += cluster.kept.len();
        cluster.deliver_kept();
        cluster.run_for(Duration::from_millis(50));
        assert_eq!(cluster.call_with_retry("n2", &read("k"))["value"], json!(round));
    }
    assert!(doubled >= 20, "only {doubled} forwarded writes were duplicated");
    cluster.end();
}

#[test]
fn isolated_leader_gives_definite_errors_only_for_writes_without_effect() {
    let mut cluster = Cluster::start(3);
    cluster.call_with_retry("n1", &write("k", "before"));
    cluster.fate = |_| Fate::Drop;
    let ids = NODES.map(|node| (node, cluster.ask(node, &write("k", node))));
    let replies = ids.map(|(node, id)| (node, cluster.reply(id)));
    let in_doubt = replies.iter().filter(|(_, reply)| reply["code"] == 13).count();
    assert!(in_doubt >= 1, "the leader's write must have an unknown outcome: {replies:?}");
    assert!(replies.iter().all(|(_, reply)| reply["code"] == 13 || reply["code"] == 11), "{replies:?}");

    cluster.fate = |_| Fate::Deliver;
    cluster.call_with_retry("n2", &write("other", 1));
    let value = cluster.call_with_retry("n3", &read("k"))["value"].clone();
    let denied = replies.iter().filter(|(_, reply)| reply["code"] == 11).any(|(node, _)| value == *node);
    assert!(!denied, "rejected write {value} took effect: {replies:?}");
    cluster.end();
}

#[test]
fn majority_stays_available_and_minority_rejects_reads() {
    let mut cluster = Cluster::start(3);
    // n1 campaigned first, so this usually isolates the leader.
    cluster.fate =
        |message| if message["src"] == "n1" || message["dest"] == "n1" { Fate::Drop } else { Fate::Deliver };
    let started = Instant::now();
    let reply = loop {
        let reply = cluster.call("n2", &write("k", 2));
        if reply["type"] == "write_ok" {
            break reply;
        }
        assert!(started.elapsed() < Duration::from_secs(120), "the majority accepted no writes");
        cluster.run_for(Duration::from_millis(20));
    };
    assert_eq!(reply["type"], "write_ok");
    let read_alone = cluster.call("n1", &read("k"));
    assert_eq!(read_alone["code"], 11, "{read_alone}");
    cluster.fate = |_| Fate::Deliver;
    assert_eq!(cluster.call_with_retry("n1", &read("k"))["value"], 2);
    cluster.end();
}

#[test]
fn lagging_node_catches_up_via_snapshot() {
    // The leader retains at most 800 kB of log (twice its snapshot size) for an unreachable follower.
    let mut cluster = Cluster::start_with(3, &["--compact-after-bytes", "100000"]);
    cluster.fate =
        |message| if message["src"] == "n3" || message["dest"] == "n3" { Fate::Drop } else { Fate::Deliver };
    let value = "x".repeat(4000);
    for round in 0..10 {
        let ids: Vec<i64> =
            (0..100).map(|number| cluster.ask("n1", &write(number, format!("{round} {value}")))).collect();
        let is_written = |reply: Value| reply["type"] == "write_ok";
        if !ids.into_iter().all(|id| is_written(cluster.reply(id))) {
            // Leadership was lost. Retry only the last write, which is the one read below.
            cluster.call_with_retry("n1", &write(99, format!("{round} {value}")));
        }
    }
    cluster.fate = |_| Fate::Deliver;
    assert_eq!(cluster.call_with_retry("n3", &read(99))["value"], json!(format!("9 {value}")));
    // The leader may have served the read before noticing that n3 is back.
    cluster.wait_for("snapshot_request");
    cluster.end();
}
