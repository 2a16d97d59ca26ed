//! Tests replies to clients that Maelstrom would have closed.

use super::{INIT_OK, directory, script, verdict, workbench};

/// Runs a node that reads the first client request, executes `commands`, and ignores all other requests.
fn verdict_after(name: &str, flags: &str, commands: &str) -> String {
    let directory = directory(&format!("late-{name}"));
    let node = script(&directory, &format!("{INIT_OK}\nread -r line\n{commands}\ncat > /dev/null"));
    verdict(&workbench(&directory, &format!("--bin {} --node-count 1 {flags}", node.display())))
}

/// Returns a command that replies to the client's first request with an error.
fn reply(client: &str, code: u32) -> String {
    let body = format!(r#"{{"type":"error","in_reply_to":1,"code":{code},"text":"no"}}"#);
    format!(r#"echo '{{"src":"n0","dest":"{client}","body":{body}}}'"#)
}

#[test]
fn reply_after_a_timeout_is_invalid() {
    let commands = format!("sleep 6\n{}", reply("c1", 11));
    let verdict = verdict_after("timeout", "-w g-set --time-limit 20", &commands);
    assert!(verdict.starts_with("verdict: INVALID n0 replied to closed client c1"), "{verdict}");
}

#[test]
fn second_reply_is_invalid_if_the_first_closed_the_client() {
    for (workload, code) in [("echo", 13), ("kafka", 13), ("g-counter", 11)] {
        let commands = format!("{0}\n{0}", reply("c1", code));
        let verdict = verdict_after(workload, &format!("-w {workload} --time-limit 2"), &commands);
        assert!(verdict.starts_with("verdict: INVALID n0 replied to closed client c1"), "{verdict}");
    }
}

#[test]
fn late_reply_to_a_reused_client_is_ignored() {
    let commands = format!("{0}\n{0}", reply("c1", 13));
    let verdict = verdict_after("reused", "-w lin-kv --time-limit 1", &commands);
    assert!(verdict.starts_with("verdict: INVALID no operation succeeded"), "{verdict}");
}

#[test]
fn second_reply_to_init_is_invalid() {
    let verdict = verdict_after("init", "-w lin-kv --time-limit 2", &reply("c0", 13));
    assert!(verdict.starts_with("verdict: INVALID n0 replied to init twice"), "{verdict}");
}
