//! Tests loading a snapshot with a field that the state machine no longer has.

use quorate::{Replicated, Server};
use serde::{Deserialize, Serialize};

use super::builder;
use crate::support::*;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    jobs: Vec<String>,
    unused: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Renamed {
    #[serde(default)]
    tasks: Vec<String>,
}

impl Replicated for Old {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, job: String) {
        self.jobs.push(job);
    }

    fn query(&self, (): ()) {}
}

impl Replicated for Renamed {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, job: String) {
        self.tasks.push(job);
    }

    fn query(&self, (): ()) {}
}

/// Returns the groups in which the server reports that it has dropped the jobs.
fn reported<S: Replicated>(server: &Server<S>) -> Vec<String> {
    let conditions = server.server_status().conditions.into_iter();
    conditions.filter(|it| it.message.contains("`jobs`")).filter_map(|it| it.group).collect()
}

#[test]
fn dropped_snapshot_field_is_reported() {
    simulate(|| {
        let [first, second] = addresses();
        let old = builder(&first).start(Old::default()).unwrap();
        let queue = old.group("queue").start(Old::default()).unwrap();
        for _ in 0..100 {
            old.call("job".repeat(20)).unwrap();
            queue.call("job".repeat(20)).unwrap();
        }
        sleep(SECOND);
        old.stop().unwrap();

        let log = Log::default();
        let renamed = server(&first).logger(log.logger()).start(Renamed::default()).unwrap();
        let _queue = renamed.group("queue").start(Renamed::default()).unwrap();
        wait_until("both groups report it", || reported(&renamed) == ["main", "queue"]);
        assert_eq!([log.count("`jobs`"), log.count("unused")], [2, 0]);
        renamed.stop().unwrap();

        let old = server(&first).join(&second).start(Old::default()).unwrap();
        assert_eq!(old.read(|state| state.jobs.len()), Ok(100));
        assert!(reported(&old).is_empty());
        let joiner = server(&second).join(&first).start(Renamed::default()).unwrap();
        wait_until("the leader's snapshot is reported too", || reported(&joiner) == ["main"]);
    });
}

#[test]
fn field_of_the_initial_state_does_not_block_an_upgrade() {
    simulate(|| {
        let [address] = addresses();
        drop(server(&address).start(Old { jobs: Vec::new(), unused: 7 }).unwrap());
        let log = Log::default();
        let renamed = server(&address).logger(log.logger()).start(Renamed::default()).unwrap();
        renamed.call("job".to_owned()).unwrap();
        admin(&[&address]).wait_until(|status| status.health.problems.is_empty()).unwrap();
        assert_eq!(log.count("`unused` from the group's initial state"), 1);
    });
}
