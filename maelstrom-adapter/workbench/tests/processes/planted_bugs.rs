//! Tests the checkers against correct and buggy nodes for every workload. The checkers must report the
//! planted bug, and nothing for correct nodes.
//!
//! `cargo test -p maelstrom-workbench flawed -- --nocapture` prints the verdict for each node.

use super::{TEST_NODE, directory, workbench};

/// The test node's bugs for each workload, each paired with a substring of the expected verdict.
const WORKLOADS: [(&str, &[(&str, &str)]); 10] = [
    ("echo", &[("one-behind", "wrong response"), ("shouts", "wrong response")]),
    ("unique-ids", &[("only-counts", "duplicate ID"), ("trusts-the-clock", "duplicate ID")]),
    (
        "broadcast",
        &[("keeps-to-itself", "lost element"), ("repeats-itself", "with duplicate or unknown elements")],
    ),
    ("g-set", &[("keeps-to-itself", "lost element"), ("forgets-old-ones", "lost element")]),
    ("g-counter", &[("keeps-to-itself", "wrong value"), ("counts-twice", "wrong value")]),
    ("pn-counter", &[("never-shrinks", "wrong value"), ("adds-what-it-rejects", "wrong value")]),
    (
        "kafka",
        &[
            ("reuses-offsets", "inconsistent offset"),
            ("loses-messages", "lost write"),
            ("repeats-itself", "duplicate message"),
            ("skips-one", "poll skip"),
        ],
    ),
    (
        "txn-list-append",
        &[
            ("interleaves", "G0, "),
            ("forgets-to-roll-back", "G1a, "),
            ("stale-reads", "G-single-"),
            ("ignores-reads", "G2-item, "),
        ],
    ),
    (
        "txn-rw-register",
        &[
            ("interleaves", "G1b, "),
            ("forgets-to-roll-back", "G1a, "),
            ("stale-reads", "G-single-"),
            ("loses-updates", "lost-update, "),
        ],
    ),
    (
        "lin-kv",
        &[
            ("keeps-to-itself", "not linearizable"),
            ("stale-reads", "not linearizable"),
            ("loses-writes", "not linearizable"),
            ("only-sets", "not linearizable"),
            ("only-writes", "read requests succeeded"),
        ],
    ),
];

/// Returns the report of a short run, in which every node receives a hundred requests.
fn report(workload: &str, seed: u32, flaw: &str) -> String {
    let output = workbench(
        &directory(&format!("flaws-{workload}{flaw}")),
        &format!(
            "-w {workload} --bin {TEST_NODE} --node-count 3 --concurrency 2n --rate 300 --time-limit 1 \
             --recovery-time 0.1 --seed {seed} -- {workload} {flaw}"
        ),
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Tests a node with up to five seeds. Returns the last report and whether it has the expected verdict.
fn try_node(workload: &str, bug: &str, expected: &str) -> (String, bool) {
    if bug.is_empty() {
        // On a heavily loaded machine, a run may be too short for every request type to succeed.
        let mut reports = (1..=5).map(|seed| report(workload, seed, ""));
        let is_long_enough = |report: &String| !report.contains("verdict: INVALID none of");
        let report =
            reports.find(is_long_enough).unwrap_or_else(|| "some request type never succeeded".to_owned());
        let is_valid = report.contains(expected);
        return (report, is_valid);
    }
    // On a heavily loaded machine, a run may be too short to trigger the bug.
    let mut reports = (1..=5).map(|seed| report(workload, seed, &format!("--bug {bug}")));
    let mut last = String::new();
    let is_detected = reports.any(|report| {
        last = report;
        last.contains(expected)
    });
    (last, is_detected)
}

#[test]
fn flawed_nodes_are_detected_and_correct_nodes_pass() {
    let sound = ("", "verdict: valid");
    let workloads = WORKLOADS.map(|(workload, bugs)| {
        let tries = move || {
            let nodes = [sound].into_iter().chain(bugs.iter().copied());
            nodes.map(|(bug, expected)| (bug, try_node(workload, bug, expected))).collect::<Vec<_>>()
        };
        (workload, std::thread::spawn(tries))
    });
    let mut wrong = String::new();
    for (workload, tries) in workloads {
        for (bug, (report, is_right)) in tries.join().unwrap() {
            println!("{workload:<16} {bug:<21} {}", report.lines().last().unwrap_or_default());
            if !is_right {
                wrong += &format!("{workload} {bug}:\n{report}\n");
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}
