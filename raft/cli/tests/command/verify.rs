//! `quorate verify` and `quorate rebuild`.

use std::hash::{BuildHasher as _, RandomState};

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Clone, Serialize, Deserialize)]
struct Dice(u64);

impl Replicated for Dice {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {
        self.0 = RandomState::new().hash_one(0);
    }

    fn query(&self, (): ()) {}
}

#[test]
fn diverged_replicas_are_reported_until_rebuilt() {
    let cluster = Cluster::of(3);
    let start = |server: &Server<()>| server.group("dice").start(Dice(0)).unwrap().with_timeout(TIMEOUT);
    let groups: Vec<_> = cluster.servers.iter().map(start).collect();
    wait_until("all replicas match", || {
        cluster.run(&["verify"]).output == "the replicas of 2 groups are equal\n"
    });

    groups[0].call(()).unwrap();
    let difference = "the replicas of the group dice differ (n1 | n2 | n3), starting in entries ";
    for command in ["verify", "status"] {
        // `status` lags slightly, because the servers compare digests in the background.
        wait_until("the divergence is reported", || {
            command == "verify" || cluster.run(&[command]).output.contains(difference)
        });
        let ran = cluster.run(&[command]);
        assert!(
            ran.code == 5 && ran.output.contains(difference) && ran.output.contains("quorate rebuild"),
            "{ran:?}"
        );
    }
    let json: serde_json::Value =
        serde_json::from_str(&cluster.run(&["verify", "--group", "dice", "--json"]).output).unwrap();
    assert_eq!(json[0]["states"], serde_json::json!([[1], [2], [3]]));

    let rebuild = |server, yes: &[&str]| {
        cluster.run(&[&["rebuild", server, "--from", "n1", "--group", "dice"], yes].concat())
    };
    assert_eq!(rebuild("n2", &[]).code, 2, "rebuild must require confirmation");
    for server in ["n2", "n3"] {
        let ran = rebuild(server, &["--yes"]);
        assert_eq!(ran.output, format!("rebuilt the replica of group dice on {server} from n1\n"), "{ran:?}");
    }
    cluster.wait_until_healthy();
    assert_eq!(cluster.run(&["verify"]).code, 0);
}
