//! Tests the workbench with real processes: a correct cluster, the same cluster with known bugs, and programs
//! that are not nodes.
//!
//! Most of these tests spend their time waiting for a timer or another process, so they share one binary to
//! run concurrently.

// These tests use shell scripts as nodes, and pause processes.
#![cfg(unix)]
#![expect(clippy::unwrap_used, reason = "tests should fail if a process cannot be started")]

mod diagnostics;
mod kills;
mod late_replies;
mod limits;
mod planted_bugs;

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
};

const WORKBENCH: &str = env!("CARGO_BIN_EXE_workbench");
const TEST_NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// Returns the path of this project's `lin-kv` node, which is in another package. Builds it unless
/// `cargo test --workspace` already did.
fn lin_kv() -> String {
    let path = Path::new(WORKBENCH).with_file_name("lin-kv");
    let help = Command::new(&path).arg("--help").output();
    if !help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--lose-unsynced")) {
        let arguments =
            ["build", "--quiet", "--package=maelstrom-adapter", "--bin=lin-kv", "--features=lose-unsynced"];
        assert!(Command::new(env!("CARGO")).args(arguments).status().unwrap().success());
    }
    path.display().to_string()
}

/// Creates a working directory for a test, because the workbench writes its results to the current directory.
fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("workbench-{name}"));
    let _ = std::fs::remove_dir_all(&path);
    std::fs::create_dir_all(&path).unwrap();
    path
}

fn workbench(directory: &Path, arguments: &str) -> Output {
    let arguments = arguments.split_whitespace();
    Command::new(WORKBENCH).arg("test").args(arguments).current_dir(directory).output().unwrap()
}

fn on_test_node(directory: &Path, arguments: &str) -> Output {
    workbench(directory, &format!("--bin {TEST_NODE} --node-count 3 --concurrency 4n {arguments}"))
}

fn verdict(output: &Output) -> String {
    let report = String::from_utf8_lossy(&output.stdout);
    report.lines().last().unwrap_or_default().to_owned()
}

/// Creates a script that can be started as a node.
fn script(directory: &Path, text: &str) -> PathBuf {
    use std::os::unix::fs::PermissionsExt as _;
    let path = directory.join("node.sh");
    std::fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    path
}

const INIT_OK: &str = r#"read -r line
node=$(echo "$line" | sed 's/.*"node_id":"\([^"]*\)".*/\1/')
echo '{"src":"'$node'","dest":"c0","body":{"type":"init_ok","in_reply_to":1}}'"#;

#[test]
fn correct_cluster_is_valid() {
    let directory = directory("correct");
    let output = on_test_node(&directory, "--rate 500 --time-limit 3 -- hand-over");
    assert!(verdict(&output).starts_with("verdict: valid"), "{output:?}");
    assert_eq!(output.status.code(), Some(0));
    for file in ["history.jsonl", "timeline.html", "report.txt", "messages.json", "node-logs/n2.log"] {
        assert!(directory.join("store/latest").join(file).is_file(), "{file}");
    }
}

#[test]
fn correct_cluster_is_valid_under_faults() {
    let directory = directory("faults");
    let output = on_test_node(
        &directory,
        "--rate 600 --time-limit 6.5 --latency 5 --latency-dist exponential --loss 0.02 --duplicate 0.1 \
         --nemesis partition,pause --nemesis-interval 0.5 -- hand-over --rotate-ms 250",
    );
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(verdict(&output).starts_with("verdict: valid"), "{report}");
    assert!(report.contains("partition") && report.contains("pause"), "{report}");
    assert!(report.contains("time from last heal to first success"), "{report}");
}

#[test]
fn short_run_gets_its_fault_and_reports_the_shorter_interval() {
    let output =
        on_test_node(&directory("short"), "--rate 200 --time-limit 2 --nemesis partition -- hand-over");
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(verdict(&output).ends_with(" faults)") && !verdict(&output).ends_with(" 0 faults)"), "{report}");
    assert!(report.contains("too short for --nemesis-interval, so it used 0.8 s"), "{report}");
}

#[test]
fn write_lost_on_a_leader_change_is_detected() {
    let directory = directory("lost-on-leader-change");
    let output = on_test_node(
        &directory,
        "--rate 400 --time-limit 3 --seed 7 -- hand-over --bug lost-on-leader-change",
    );
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(verdict(&output).starts_with("verdict: INVALID key"), "{report}");
    assert_eq!(output.status.code(), Some(1));
    assert!(report.contains("--seed 7"), "{report}");
}

#[test]
fn unresponsive_cluster_is_invalid() {
    let directory = directory("silent");
    let node = script(&directory, &format!("{INIT_OK}\ncat > /dev/null"));
    let output =
        workbench(&directory, &format!("--bin {} --node-count 2 --time-limit 1 --rate 50", node.display()));
    assert!(verdict(&output).starts_with("verdict: INVALID no operation succeeded"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn slow_echo_is_valid() {
    let directory = directory("slow-echo");
    let answer = r#"echo "$line" | sed 's/"src"/"from"/; s/"dest"/"src"/; s/"from"/"dest"/
s/"type":"echo"/"type":"echo_ok"/; s/msg_id/in_reply_to/'"#;
    let node = script(&directory, &format!("{INIT_OK}\nwhile read -r line; do sleep 1.2; {answer}; done"));
    let output =
        workbench(&directory, &format!("-w echo --bin {} --node-count 1 --time-limit 1", node.display()));
    assert!(verdict(&output).starts_with("verdict: valid"), "{output:?}");
}

#[test]
fn malformed_reply_is_invalid() {
    let replies = [
        ("no json", "hello", "not a valid message"),
        (
            "extra field",
            r#"{"src":"n0","dest":"c1","body":{"type":"generate_ok","in_reply_to":1,"id":1,"x":1}}"#,
            "unknown field",
        ),
        (
            "never asked",
            r#"{"src":"n0","dest":"c1","body":{"type":"generate_ok","in_reply_to":99,"id":1}}"#,
            "never sent",
        ),
        (
            "unknown type",
            r#"{"src":"n0","dest":"c1","body":{"type":"hi","in_reply_to":1}}"#,
            "expected \"generate_ok\"",
        ),
    ];
    for (name, reply, problem) in replies {
        let directory = directory(&format!("reply-{}", name.replace(' ', "-")));
        let node = script(&directory, &format!("{INIT_OK}\nread -r line\necho '{reply}'\ncat > /dev/null"));
        let output = workbench(
            &directory,
            &format!("-w unique-ids --bin {} --node-count 1 --time-limit 5 --rate 50", node.display()),
        );
        let verdict = verdict(&output);
        assert!(verdict.starts_with("verdict: INVALID n0"), "{name}: {output:?}");
        assert!(verdict.contains(problem), "{name}: {verdict}");
        assert_eq!(output.status.code(), Some(1));
    }
}

#[test]
fn topology_is_sent_before_client_requests() {
    let directory = directory("topology");
    // This node logs and rejects the first message after `init`.
    let rejection =
        r#"{"src":"n0","dest":"c0","body":{"type":"error","in_reply_to":2,"code":10,"text":"no"}}"#;
    let node =
        script(&directory, &format!("{INIT_OK}\nread -r line\necho \"$line\" >&2\necho '{rejection}'\ncat"));
    let arguments = format!("-w broadcast --topology line --node-count 1 --bin {}", node.display());
    let output = workbench(&directory, &arguments);
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(message.contains("n0 rejected topology with error 10 (no)"), "{message}");
    let log = std::fs::read_to_string(directory.join("store/latest/node-logs/n0.log")).unwrap();
    assert!(log.contains(r#""topology":{"n0":[]}"#), "{log}");
}

#[test]
fn node_that_exits_is_reported_with_its_stderr() {
    let directory = directory("ends");
    let node = script(&directory, &format!("{INIT_OK}\nread -r line\necho 'out of cheese' >&2\nexit 3"));
    let output = workbench(&directory, &format!("--bin {} --node-count 1 --time-limit 5", node.display()));
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(report.contains("out of cheese") && report.contains("exit status: 3"), "{report}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn setup_errors_exit_with_advice() {
    let directory = directory("environment");
    let node = script(&directory, "echo 'no license' >&2; exit 1");
    let mistakes = [
        ("--bin /does/not/exist".to_owned(), "specify the path"),
        (format!("--bin {}", directory.display()), "not an executable file"),
        (format!("--bin {}", node.display()), "no license"),
        ("--nemesis partition --node-count 1".to_owned(), "2 or more"),
        (format!("--nemesis kill --bin {TEST_NODE}"), "--data-dir-flag=--data-dir"),
        ("--concurrency many".to_owned(), "4n"),
    ];
    for (arguments, advice) in mistakes {
        let output = workbench(&directory, &arguments);
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(message.contains(advice), "{arguments}: {message}");
        assert_eq!(output.status.code(), Some(2), "{arguments}");
    }
}

#[test]
fn reused_data_directory_is_rejected() {
    let directory = directory("used");
    let data = directory.join("data");
    let flags = format!("--bin {TEST_NODE} --node-count 1 --concurrency 2n --rate 0 --time-limit 0.1");
    let run = |flag: &str| workbench(&directory, &format!("{flags} -- hand-over {flag}{}", data.display()));
    std::fs::create_dir(&data).unwrap();
    assert!(verdict(&run("--data-dir ")).starts_with("verdict: valid"));
    for flag in ["--data-dir ", "--data-dir="] {
        let again = run(flag);
        let message = String::from_utf8_lossy(&again.stderr).into_owned();
        assert!(message.contains("data from an earlier run"), "{message}");
        assert_eq!(again.status.code(), Some(2));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn no_node_outlives_the_workbench() {
    use std::time::{Duration, Instant};

    let directory = directory("orphans");
    // These nodes ignore EOF on stdin and most signals, and write their PIDs to files. If the test fails,
    // they exit when the test process does.
    let text = format!(
        "{INIT_OK}\ntrap '' INT TERM HUP PIPE\necho $$ > {}/pid.$node\nwhile kill -0 {}; do sleep 1; done",
        directory.display(),
        std::process::id()
    );
    let node = script(&directory, &text);
    let mut workbench = Command::new(WORKBENCH)
        .args(["test", "--bin"])
        .arg(&node)
        .args(["--node-count", "2", "--time-limit", "60"])
        .current_dir(&directory)
        .spawn()
        .unwrap();
    let becomes_true = |is_so: &dyn Fn() -> bool| {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_so() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        is_so()
    };
    let pids = || -> Vec<String> {
        let pid = |node: &str| std::fs::read_to_string(directory.join(format!("pid.{node}"))).ok();
        ["n0", "n1"].into_iter().filter_map(pid).filter(|pid| pid.ends_with('\n')).collect()
    };
    let have_started = becomes_true(&|| pids().len() == 2);
    workbench.kill().unwrap();
    workbench.wait().unwrap();
    assert!(have_started, "the nodes did not start");
    for pid in pids() {
        let process = Path::new("/proc").join(pid.trim());
        let is_gone = || {
            let status = std::fs::read_to_string(process.join("stat")).unwrap_or_default();
            status.is_empty() || status.contains(") Z")
        };
        assert!(becomes_true(&is_gone), "a node outlived the workbench");
    }
}
