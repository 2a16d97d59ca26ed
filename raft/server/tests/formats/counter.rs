//! Opens a data directory and a backup of a single server, in which each group is a counter with the value 7.

use quorate::{Replicated, recovery};

use crate::{
    files,
    samples::{builder, copy},
};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    fn query(&self, (): ()) {}
}

#[test]
fn counter_starts_from_its_data_directory() {
    for golden in files::all("server-1") {
        let directory = tempfile::tempdir().unwrap();
        copy(&golden, directory.path());
        let server = builder(directory.path()).start(Counter::default()).unwrap();
        assert_eq!(server.read(|counter| counter.0).unwrap(), 7, "{golden:?}");
        assert_eq!(server.call(1).unwrap(), 8, "{golden:?}");
    }
}

#[test]
fn counters_are_restored_from_their_backup() {
    for golden in files::all("backup-1") {
        let directory = tempfile::tempdir().unwrap();
        recovery::Backup::open(&golden).unwrap().restore(directory.path(), |_| {}).unwrap();
        let server = builder(directory.path()).start(Counter::default()).unwrap();
        assert_eq!(server.read(|counter| counter.0).unwrap(), 7, "{golden:?}");
        let more = server.group("more").start(Counter::default()).unwrap();
        assert_eq!(more.call(1).unwrap(), 8, "{golden:?}");
    }
}
