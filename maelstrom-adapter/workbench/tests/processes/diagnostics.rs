//! Tests that a failed run shows its cause: the text of an error reply, or the message of a panic.

use std::process::Command;

use super::{INIT_OK, TEST_NODE, WORKBENCH, directory, script, verdict, workbench};

/// Runs a node that answers each request with the fields that `cases`, the arms of a shell `case`, choose.
fn verdict_of(name: &str, flags: &str, cases: &str) -> String {
    let directory = directory(&format!("errors-{name}"));
    let serve = format!(
        r#"while read -r line; do
client=${{line#*'"src":"'}}; id=${{line#*'"msg_id":'}}
case $line in {cases} esac
printf '{{"src":"n0","dest":"%s","body":{{"in_reply_to":%s,%s}}}}\n' "${{client%%'"'*}}" "${{id%%[!0-9]*}}" "$fields"
done"#
    );
    let node = script(&directory, &format!("{INIT_OK}\n{serve}"));
    let flags = format!("{flags} --node-count 1 --concurrency 20 --rate 500 --time-limit 0.2 --seed 1");
    verdict(&workbench(&directory, &format!("--bin {} {flags}", node.display())))
}

/// A `lin-kv` node whose `Command` lacks `#[serde(tag = "type")]` answers like this.
#[test]
fn verdict_shows_why_writes_fail_rather_than_the_missing_keys() {
    let cases = r#"*'"read"'*) fields='"type":"error","code":20,"text":"no such key"';;
        *) fields='"type":"error","code":12,"text":"unknown variant `key`"';;"#;
    let verdict = verdict_of("untagged", "-w lin-kv", cases);
    let start = "verdict: INVALID no operation succeeded; the commonest error was 12 (";
    assert!(verdict.starts_with(start) && verdict.contains("): \"unknown variant `key`\""), "{verdict}");
}

#[test]
fn verdict_stays_on_the_last_line_if_the_error_text_has_several() {
    let cases = r#"*) fields='"type":"error","code":13,"text":"one\ntwo\u001b[2J"';;"#;
    let verdict = verdict_of("lines", "-w unique-ids", cases);
    assert!(verdict.starts_with("verdict: INVALID") && verdict.contains(r"one\ntwo\u{1b}[2J"), "{verdict}");
}

#[test]
fn verdict_shows_the_code_of_an_error_without_a_text() {
    let verdict = verdict_of("no-text", "-w echo", r#"*) fields='"type":"error","code":10';;"#);
    assert!(
        verdict.contains("the commonest error was 10 (") && verdict.contains("without a text"),
        "{verdict}"
    );
}

/// Checks that each backtrace style leads to the panic's message and the path of a log that has the frames.
fn expect_panic(place: &str, exit_code: i32) {
    let directory = directory(&format!("panic-{place}"));
    for backtrace in [Some("full"), Some("1"), None] {
        let mut command = Command::new(WORKBENCH);
        command.args(["test", "--bin", TEST_NODE]);
        command
            .args("-w echo --node-count 1 --rate 200 --time-limit 0.15 --seed 1 -- panics".split(' '))
            .arg(place);
        command.current_dir(&directory).env_remove("RUST_BACKTRACE");
        if let Some(backtrace) = backtrace {
            command.env("RUST_BACKTRACE", backtrace);
        }
        let output = command.output().unwrap();
        let printed = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        let case = format!("RUST_BACKTRACE={backtrace:?}:\n{printed}");
        assert!(printed.contains("panics.rs:"), "{case}");
        assert!(printed.contains("\nout of cheese\nredo from start\n"), "{case}");
        assert!(!printed.contains("rust_begin_unwind"), "frames belong in the log: {case}");
        let log = printed.split(['(', ')']).find(|part| part.ends_with("n0.log"));
        assert!(log.is_some(), "{case}");
        let log = std::fs::read_to_string(directory.join(log.unwrap())).unwrap();
        assert_eq!(log.contains("rust_begin_unwind"), backtrace.is_some(), "{case}");
        assert_eq!(output.status.code(), Some(exit_code), "{case}");
    }
}

#[test]
fn fatal_panic_before_init_is_shown() {
    expect_panic("before-init", 2);
}

#[test]
fn caught_panic_at_init_is_shown() {
    expect_panic("init-handler", 2);
}

#[test]
fn fatal_panic_after_init_is_shown() {
    expect_panic("after-init", 1);
}

#[test]
fn caught_panic_in_a_request_is_shown() {
    expect_panic("request-handler", 1);
}

#[test]
fn panic_is_shown_although_the_run_is_valid() {
    expect_panic("other-thread", 0);
}
