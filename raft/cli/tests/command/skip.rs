//! Tests how an operator diagnoses and skips a command that fails to apply.

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Serialize, Deserialize)]
struct Shares(u64);

#[derive(Serialize, Deserialize)]
struct Divide {
    among: u64,
}

impl Replicated for Shares {
    type Command = Divide;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Divide) -> u64 {
        self.0 /= command.among;
        self.0
    }

    fn query(&self, (): ()) {}
}

#[test]
fn failed_command_is_reported_until_skipped() {
    let cluster = Cluster::of(1);
    let group = cluster.servers[0].group("shares").start(Shares(100)).unwrap().with_timeout(TIMEOUT);
    group.call(Divide { among: 0 }).unwrap_err();
    wait_until("the status reports the failure", || group.status().unwrap().failure.is_some());
    let index = group.status().unwrap().failure.unwrap().index.0;

    let status = cluster.run(&["status"]);
    assert_eq!(status.code, 5, "{status:?}");
    for expected in [
        &format!("the group shares has stopped applying commands at index {index}: `apply` failed"),
        "attempt to divide by zero",
        &format!("`quorate skip {index} --group shares`"),
        &format!("command at index {index} in group shares: {{\"among\":0}}"),
    ] {
        assert!(status.output.contains(expected), "{expected} is missing in {status:?}");
    }

    let backup = cluster.run(&["backup", cluster.data.path().join("backup").to_str().unwrap()]);
    assert!(backup.code == 1 && backup.errors.contains("the group shares is missing"), "{backup:?}");

    let restore = |more: &[&str]| {
        run(Command::new(COMMAND)
            .current_dir(cluster.data.path())
            .args(["restore", "backup", "new"])
            .args(more))
    };
    let rejected = restore(&[]);
    assert!(rejected.code == 5 && rejected.output.contains("--accept-loss"), "{rejected:?}");
    assert_eq!(restore(&["--accept-loss"]).code, 0);

    let skip = |index: u64, more: &[&str]| cluster.run(&[&["skip", &index.to_string()], more].concat());
    let unconfirmed = skip(index, &["--group", "shares"]);
    assert!(unconfirmed.code == 2 && unconfirmed.errors.contains("{\"among\":0}"), "{unconfirmed:?}");
    let earlier = skip(index - 1, &["--group", "shares", "--yes"]);
    assert!(earlier.code == 1 && earlier.errors.contains("n1 has applied index"), "{earlier:?}");
    for _ in 0..2 {
        let ran = skip(index, &["--group", "shares", "--yes"]);
        assert_eq!(ran.code, 0, "{ran:?}");
    }
    assert_eq!(group.call(Divide { among: 4 }), Ok(25));
    cluster.wait_until_healthy();
}
