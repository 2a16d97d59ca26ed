//! Tests servers whose data is corrupt, conflicts with the leader's, or cannot be saved.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use observed_files::Observed;
use quorate::{LocalGroup, Replicated, Server, ServerBuilder, recovery::RecoveryPlan};
use quorate_simulator::os::{Process, file_system};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::*;

/// Returns the files in a server's log whose names begin with `prefix`, in the order of their names.
fn log_files(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let paths = files::contents(&directory.join("log")).into_keys();
    paths.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix)).collect()
}

/// Returns a word of 2,000 bytes that can be found in a log.
fn long(number: usize) -> String {
    format!("{:.<2000}", format!("<{number}>"))
}

/// Has a server make a snapshot after so many bytes.
fn compacting(builder: ServerBuilder<Words>, bytes: usize) -> ServerBuilder<Words> {
    builder.configure(|config| config.node.compact_after_bytes = bytes)
}

fn start_with_corrupt_snapshots<const N: usize>() {
    let addresses = addresses::<N>();
    let start_all = || {
        let builder = |address: &String| compacting(server(address).cluster(&addresses), 8_000);
        start(addresses.each_ref().map(builder)).map(Result::unwrap)
    };
    let servers = start_all();
    for number in 0..70 {
        servers[number % N].call(add(&long(0))).unwrap();
    }
    drop(servers);
    for (at, address) in addresses.iter().enumerate() {
        let mut snapshots = log_files(&directory(address), "snapshot-");
        snapshots.retain(|path| path.extension().is_none());
        // Only the first server keeps the snapshot before the current one.
        for path in &snapshots[usize::from(at == 0)..] {
            files::edit(path, |bytes| bytes.fill(0));
        }
    }
    for _ in 0..2 {
        for server in &start_all() {
            assert_eq!(server.read(|words| words.counts[&long(0)]).unwrap(), 70);
        }
    }
}

#[test]
fn previous_snapshot_replaces_a_corrupt_one_on_a_single_server() {
    simulate(start_with_corrupt_snapshots::<1>);
}

#[test]
fn previous_snapshot_replaces_a_corrupt_one_on_all_servers() {
    simulate(start_with_corrupt_snapshots::<3>);
}

#[test]
fn corrupt_server_is_repaired_by_a_peer_that_has_moved() {
    // The outage decides whether the peer's transport or its discovery reaches the damaged server first.
    for outage in [3, 7, 11] {
        simulate(|| {
            let [old, learner, new] = addresses::<3>();
            let start_learner = || server(&learner).join(&old).learner().start(Words::default()).unwrap();
            let voter = growable(&old).start(Words::default()).unwrap();
            let corrupt = start_learner();
            for number in 0..5 {
                corrupt.call(add(&long(number))).unwrap();
            }
            sleep(SECOND);
            drop((corrupt, voter));
            let (segment, at) = files::find_in_log(&directory(&learner), "<2>");
            Process::current().machine().disk().flip_bit(&segment, at as u64, 0).unwrap();

            let _voter = server_in(&directory(&old), &new).start(Words::default()).unwrap();
            sleep(outage * SECOND);
            assert_eq!(start_learner().read(|words| words.counts.len()), Ok(5));
        });
    }
}

#[test]
fn running_replica_gets_past_a_corrupt_entry_that_others_compacted() {
    simulate(|| {
        let addresses = addresses::<4>();
        let start = |at: usize| {
            let builder =
                if at == 0 { growable(&addresses[0]) } else { server(&addresses[at]).join(&addresses[0]) };
            let builder = compacting(builder, if at == 1 { usize::MAX } else { 4_000 }).configure(|config| {
                config.raft.max_applying_bytes = 1_000;
                config.raft.overrides.max_committed_bytes_per_ready = 1_000;
            });
            builder.start(Words::default()).unwrap()
        };
        let voters = |server: &Server<Words>| server.status().unwrap().core.membership.voters.nodes().count();
        let [one, two, _three] = [0, 1, 2].map(start);
        wait_until("all servers vote", || voters(&one) == 3);
        for number in 0..20 {
            two.call(add(&long(number))).unwrap();
        }
        // The damaged replica never applies this change of the membership.
        let _four = start(3);
        wait_until("the new server votes", || voters(&two) == 4);
        drop(two);

        let hold = Hold::new(&long(0));
        let two = start(1);
        let (segment, at) = files::find_in_log(&directory(&addresses[1]), "<10>");
        Process::current().machine().disk().flip_bit(&segment, at as u64, 0).unwrap();
        drop(hold);
        wait_until("the replica has the state of another one", || {
            assert!(two.stop_reason().is_none(), "{:?}", two.stop_reason());
            two.metrics().render().contains("event=\"data_repaired\"")
        });
        assert_eq!(two.call(add(&long(10))), Ok(2));
        // Until its replica runs again, the server passes commands to the others.
        wait_until("the replica has the membership of the other one", || voters(&two) == 4);
        drop((one, two));
        let _one = start(0);
        assert_eq!(start(1).read(|words| words.counts.values().sum::<u64>()), Ok(21));
    });
}

#[test]
fn running_server_retries_a_failed_repair() {
    simulate(|| {
        let ([first, second], disk) = (addresses(), Observed::new(file_system()));
        let _intact = start_one(growable(&first));
        let corrupt = start_one(server(&second).join(&first).configure(|config| {
            config.disk.file_system = Arc::new(disk.clone());
            config.scrub_interval = Some(SECOND);
            config.scrub_bytes_per_second = 256 << 10;
        }));
        for number in 0..100 {
            corrupt.call(add(&long(number))).unwrap();
        }
        sleep(10 * SECOND);
        let (segment, at) = files::find_in_log(&directory(&second), "<2>");
        let write = format!("write {}", segment.file_name().unwrap().display());
        // The scrubber is still reading later segments when the repair fails, which delays the retry.
        Process::current().machine().set_read_time(300 * MILLISECOND);
        disk.take_calls();
        disk.fail_once(&write, ErrorKind::StorageFull);
        Process::current().machine().disk().flip_bit(&segment, at as u64, 0).unwrap();
        wait_until("it is repaired", || corrupt.metrics().render().contains("event=\"data_repaired\""));
        assert!(disk.take_calls().iter().filter(|call| **call == write).count() > 1);
    });
}

#[test]
fn committed_entries_that_the_leader_lacks_are_reported_and_kept() {
    simulate(|| {
        let (addresses, log) = (addresses::<3>(), Log::default());
        let path = |at: usize| directory(&addresses[at]);
        let again = |at: usize| {
            let builder = compacting(server(&addresses[at]), 100_000).logger(log.logger());
            builder.configure(|config| config.node.catch_up_log_bytes = 0).start(Words::default()).unwrap()
        };
        drop(cluster(&addresses));
        let [one, two] = [0, 1].map(again);
        // The copy has the current term, so the next leader has a later one.
        two.call(add("on both")).unwrap();
        files::copy(&path(1), Path::new("/old"));
        for _ in 0..20 {
            one.call(add("only on n1")).unwrap();
        }
        drop((one, two));
        lose_directory(&path(1));
        files::copy(Path::new("/old"), &path(1));
        let [two, _three] = [1, 2].map(again);
        two.call(add("later")).unwrap();

        // The leader's log is shorter than the committed part of this one.
        let (one, admin) = (again(0), admin(&addresses));
        let problem =
            "n1 says: cannot follow the leader: this node has committed entries which the leader lacks";
        let problems = || admin.status().unwrap().health.problems.join("\n");
        wait_until("the status has it", || problems().contains(problem));
        assert!(problems().contains("keep its data"));
        wait_until("both sides log it", || log.count("has committed entries which the leader lacks") >= 2);
        // Now the leader compacts its log, and sends a snapshot.
        for _ in 0..120 {
            two.call(add(&long(0))).unwrap();
        }
        // A follower counts as behind after five seconds.
        sleep(7 * SECOND);
        let problems = problems();
        assert!(problems.contains(problem) && !problems.contains("invalid"), "{problems}");
        assert!(!problems.contains("its status, disk and network"), "{problems}");
        assert_eq!(log.count("invalid message"), 0);

        drop(one);
        RecoveryPlan::of([path(0)]).unwrap().execute("/new", |_, _| ()).unwrap();
        let recovered = lone_server_in(Path::new("/new")).start(Words::default()).unwrap();
        assert_eq!(recovered.read(|words| words.counts["only on n1"]).unwrap(), 20);
    });
}

/// Stores values 30 levels deeper than they are in a command, which is more than the limits leave room for.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Documents {
    shelves: Vec<Value>,
}

impl Replicated for Documents {
    type Command = Value;
    type Reply = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, document: Value) -> usize {
        assert!(!document.is_null(), "an empty document");
        self.shelves.push((0..28).fold(document, |inner, _| json!([inner])));
        self.shelves.len()
    }

    fn query(&self, (): ()) {}
}

fn start_with_documents(address: &str) -> (Server<Words>, LocalGroup<Documents>) {
    let server = compacting(server(address), 30_000).start(Words::default()).unwrap();
    let group = server.group("documents").start(Documents::default()).unwrap();
    (server, group)
}

/// Has the main group write 30 segments beside a group that makes no snapshots. Only that group may have problems.
fn write_beside_documents(server: &Server<Words>, address: &str, problem: &str) {
    for _ in 0..300 {
        server.call(add(&"b".repeat(6_000))).unwrap();
    }
    let is_named = |it: &String| it.contains(problem) && it.contains("documents");
    // A server that has just started counts as catching up until it has reported its last entry as applied.
    wait_until("only that group has a problem", || {
        let problems = admin(&[address]).status().unwrap().health.problems;
        !problems.is_empty() && problems.iter().all(is_named)
    });
    assert_eq!(server.server_status().readiness_failures().count(), 0);
    let segments = log_files(&directory(address), "segment-").len();
    assert!(segments <= 12, "the log has {segments} segments");
}

#[test]
fn state_that_cannot_be_saved_affects_only_its_own_group() {
    simulate(|| {
        let [address] = addresses();
        let (server, group) = start_with_documents(&address);
        group.call(json!("a".repeat(6_000))).unwrap();
        group.call((0..100).fold(json!(1), |inner, _| json!([inner]))).unwrap();
        write_beside_documents(&server, &address, "nested");
        let failures = group.status().unwrap().counters.snapshots_failed;
        assert!(failures <= 40, "{failures} attempts are more than one for each segment");
        assert_eq!(group.call(json!(2)).unwrap(), 3);
        drop((group, server));

        let (server, group) = start_with_documents(&address);
        assert_eq!(group.call(json!(3)).unwrap(), 4);
        assert_eq!(server.read(|words| words.counts[&"b".repeat(6_000)]).unwrap(), 300);
    });
}

#[test]
fn failed_state_machine_affects_only_its_group() {
    simulate_with_panics(|| {
        let [address] = addresses();
        let (server, group) = start_with_documents(&address);
        group.call(json!("a".repeat(6_000))).unwrap();
        group.call(Value::Null).unwrap_err();
        write_beside_documents(&server, &address, "an empty document");
    });
}
