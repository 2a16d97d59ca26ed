//! Tests the workbench with oversized node output and extreme flags.

use std::path::Path;
use std::process::{Command, Output};

use crate::{INIT_OK, WORKBENCH, directory, script, verdict};

/// Runs the workbench on one node, which is a shell script. On Linux, the workbench gets 2 GB of memory.
fn run(directory: &Path, node: &str, arguments: &str) -> Output {
    // glibc reserves address space for up to eight arenas per core, which would count against the limit.
    let limit = if cfg!(target_os = "linux") { "ulimit -v 2000000; export MALLOC_ARENA_MAX=2" } else { ":" };
    Command::new("sh")
        .args(["-c", &format!("{limit}; exec \"$@\""), "sh", WORKBENCH, "test", "--bin"])
        .arg(script(directory, node))
        .args(arguments.split_whitespace())
        .current_dir(directory)
        .output()
        .unwrap()
}

/// Returns a node that answers its first request with a message to `dest` that has `count` objects.
fn sends_objects(dest: &str, count: usize) -> String {
    format!(
        r#"{INIT_OK}
read -r line
printf '{{"src":"n0","dest":"{dest}","body":{{"type":"echo_ok","in_reply_to":1,"echo":['
yes '{{"a":0}},' | head -n {count} | tr -d '\n'
echo '0]}}}}'"#
    )
}

#[test]
fn endless_line_on_stdout_is_a_violation() {
    let node = format!("{INIT_OK}\nread -r line\nexec cat /dev/zero");
    let output = run(&directory("endless-stdout"), &node, "--node-count 1");
    assert!(verdict(&output).contains("n0 wrote a line longer than 64 MiB"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn long_line_on_stderr_is_truncated() {
    let directory = directory("long-stderr");
    let node = "head -c 20000000 /dev/zero >&2; echo >&2; echo 'out of cheese' >&2; exit 1";
    let output = run(&directory, node, "--node-count 1");
    assert!(output.stderr.len() < 100_000, "the error has {} bytes", output.stderr.len());
    assert!(String::from_utf8_lossy(&output.stderr).contains("out of cheese"));
    let log = std::fs::read_to_string(directory.join("store/latest/node-logs/n0.log")).unwrap();
    assert_eq!(log.trim_start_matches('\0'), "… (line truncated at 1 MiB)\nout of cheese\n");
    assert_eq!(log.matches('\0').count(), 1 << 20);
}

#[test]
fn endless_line_on_stderr_is_truncated() {
    let node = format!("{INIT_OK}\ncat /dev/zero >&2 &\ncat > /dev/null\nkill $!");
    let directory = directory("endless-stderr");
    let output = run(&directory, &node, "--node-count 1 --rate 0 --time-limit 2");
    assert!(verdict(&output).starts_with("verdict: valid"), "{output:?}");
    let log = std::fs::read(directory.join("store/latest/node-logs/n0.log")).unwrap();
    assert!(log.ends_with(b"(line truncated at 1 MiB)\n"), "the log has {} bytes", log.len());
}

#[test]
fn complex_message_to_a_client_or_service_is_a_violation() {
    for dest in ["c1", "lin-kv"] {
        let node = format!("{}\ncat > /dev/null", sends_objects(dest, 100_000));
        let output = run(&directory("complex-reply"), &node, "-w echo --node-count 1 --time-limit 20");
        assert!(verdict(&output).contains("100000 JSON objects"), "{dest}: {}", output.status);
    }
}

#[test]
fn complex_message_between_nodes_is_delivered() {
    let node = format!("{}\ngrep -q echo_ok && echo delivered >&2", sends_objects("n0", 4_000_000));
    let output = run(&directory("complex-peer"), &node, "-w echo --node-count 1");
    assert!(String::from_utf8_lossy(&output.stdout).contains("delivered"), "{output:?}");
}

#[test]
fn extreme_flag_is_rejected_with_its_range() {
    let flags = [
        ("--node-count 1000000000", "between 1 and 100"),
        ("--node-count 1 --nemesis pause --nemesis-interval 1e-12", "between 0.001 and 1000000"),
    ];
    for (flag, range) in flags {
        let output = run(&directory("extreme-flag"), &format!("{INIT_OK}\ncat > /dev/null"), flag);
        assert!(String::from_utf8_lossy(&output.stderr).contains(range), "{flag}: {output:?}");
        assert_eq!(output.status.code(), Some(2));
    }
}

#[test]
fn seed_wraps_around() {
    let arguments = format!("--node-count 1 --rate 0 --time-limit 0.1 --test-count 2 --seed {}", u64::MAX);
    let output = run(&directory("last-seed"), &format!("{INIT_OK}\ncat > /dev/null"), &arguments);
    assert_eq!(verdict(&output), "valid: 2 of 2", "{output:?}");
}

#[test]
fn backlog_of_a_node_that_does_not_read_is_bounded() {
    // The node sends itself 200 messages of 1 MB. It then counts those that arrive before a final marker.
    let node = format!(
        r#"{INIT_OK}
{{ printf '{{"src":"n0","dest":"n0","body":"'; head -c 1000000 /dev/zero | tr '\0' x; echo '"}}'; }} > message
for _ in $(seq 200); do cat message; done
while echo '{{"src":"n0","dest":"n0","body":"marker"}}'; do sleep 0.1; done &
sed /marker/q | wc -l > count
kill $!"#
    );
    let directory = directory("backlog");
    run(&directory, &node, "--node-count 1 --rate 0 --time-limit 300");
    let count: usize = std::fs::read_to_string(directory.join("count")).unwrap().trim().parse().unwrap();
    assert!((67..200).contains(&count), "{count} lines arrived");
}
