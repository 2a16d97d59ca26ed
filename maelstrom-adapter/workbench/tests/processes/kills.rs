//! Tests the kill nemesis with nodes that keep their data, lose it, or fail to restart.

use std::path::Path;

use super::{INIT_OK, TEST_NODE, directory, lin_kv, script, verdict, workbench};

const KILLS: &str = "--node-count 3 --concurrency 4n --rate 400 --latency 2 --nemesis kill --nemesis-interval 0.5 --nemesis-overlap true \
     --data-dir-flag=--data-dir";

#[test]
fn durable_cluster_is_valid_under_kills_and_the_report_lists_them() {
    let directory = directory("kills");
    let output = workbench(
        &directory,
        &format!(
            "{KILLS} --bin {TEST_NODE} --nemesis partition,pause --time-limit 8 -- hand-over --rotate-ms 500"
        ),
    );
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(verdict(&output).starts_with("verdict: valid"), "{report}");
    for part in [" kill", " partition", " pause", "restarts: ", "operations interrupted by a kill: "] {
        assert!(report.contains(part), "{part}: {report}");
    }
    let kept = |file: &str| std::fs::read_to_string(directory.join("store/latest").join(file)).unwrap();
    let (history, timeline) = (kept("history.jsonl"), kept("timeline.html"));
    for part in
        [r#""f":"start""#, r#""value":"kill: n"#, r#""f":"restart""#, r#""f":"up""#, r#""error":"killed""#]
    {
        assert!(history.contains(part), "{part}");
    }
    assert!(timeline.contains("\"kill: n") && timeline.contains("\"restart: n"));
    assert!(
        !directory.join("store/latest/node-data").exists(),
        "node data must be removed after a valid run"
    );
    let is_logged = |node| kept(&format!("node-logs/n{node}.log")).contains("--- start 2: ");
    assert!((0..3).any(is_logged));
}

/// Asserts that, for at least one of several seeds, the workbench detects that this node loses data when
/// killed.
fn assert_detected(directory: &Path, node: &str, flags: &str) {
    let is_caught = (1..=5).any(|seed| {
        let arguments = format!("{KILLS} --bin {node} --time-limit 4 --seed {seed} {flags}");
        verdict(&workbench(directory, &arguments)).starts_with("verdict: INVALID key")
    });
    assert!(is_caught, "data loss not detected for {node} {flags}");
}

#[test]
fn nodes_that_lose_all_state_when_killed_are_detected() {
    assert_detected(&directory("forgets-all"), TEST_NODE, "-- hand-over --bug forgets-all");
}

#[test]
fn primary_transfer_lost_on_kill_is_detected() {
    assert_detected(&directory("forgets-hand-over"), TEST_NODE, "-- hand-over --bug forgets-hand-over");
}

#[test]
fn lin_kv_without_a_data_dir_is_invalid_under_kills() {
    let directory = directory("lin-kv-in-memory");
    let forgetful = script(&directory, &format!("exec {} --log-level warning", lin_kv()));
    assert_detected(&directory, &forgetful.display().to_string(), "");
}

#[test]
fn lin_kv_with_a_data_dir_is_valid_under_kills() {
    // Short runs need a short election timeout.
    let slow_disk = "--lose-unsynced --sync-ms 5 --election-ticks 8";
    let small_log = "--segment-bytes 16384 --compact-after-bytes 2048";
    // Two short runs in parallel inject as many faults as one long run.
    let runs = ["one", "two"].map(|run| {
        let directory = directory(&format!("lin-kv-remembers-{run}"));
        let faults = "--nemesis partition,pause --time-limit 6.5";
        let flags = format!("{KILLS} {faults} --bin {} -- {slow_disk} {small_log}", lin_kv());
        std::thread::spawn(move || workbench(&directory, &flags))
    });
    for run in runs {
        let output = run.join().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(verdict(&output).starts_with("verdict: valid"), "{report}");
    }
}

#[test]
fn node_that_fails_to_restart_is_reported_with_its_stderr() {
    let answers_forever = format!("{INIT_OK}\ncat > /dev/null");
    let says_no = r#"read -r line
node=$(echo "$line" | sed 's/.*"node_id":"\([^"]*\)".*/\1/')
id=$(echo "$line" | sed 's/.*"msg_id":\([0-9]*\).*/\1/')
echo '{"src":"'$node'","dest":"c0","body":{"type":"error","in_reply_to":'$id',"code":13,"text":"no"}}'
cat > /dev/null"#;
    let next_lives = [
        (
            "exits",
            "echo 'cannot read my log' >&2; exit 4",
            "exited unexpectedly after a restart (exit status: 4)",
        ),
        ("rejects", &format!("echo 'cannot read my log' >&2\n{says_no}"), "rejected init with error 13 (no)"),
    ];
    for (name, next_life, problem) in next_lives {
        let directory = directory(&format!("next-life-{name}"));
        // $2 is the data directory, which survives a kill.
        let text = format!("if mkdir $2/lived 2>/dev/null; then\n{answers_forever}\nelse\n{next_life}\nfi");
        let node = script(&directory, &text);
        let output = workbench(&directory, &format!("{KILLS} --bin {} --time-limit 5", node.display()));
        let report = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(report.contains("cannot read my log"), "{name}: {report}");
        assert!(verdict(&output).contains(problem), "{name}: {report}");
        assert_eq!(output.status.code(), Some(1), "{name}");
        assert!(directory.join("store/latest/node-data/n0").is_dir(), "{name}");
    }
}
