//! Servers whose data are damaged, contradict those of the leader, or cannot be saved.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use quorate::{client::Group, recovery::RecoveryPlan};
use serde_json::{Value, json};

use super::{
    data_dirs::{copy, damage_entry, edit},
    health::admin,
    *,
};
use crate::{log::Log, wait::eventually};

/// Returns the files in a server's log whose names begin with `prefix`, in the order of their names.
fn log_files(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(directory.join("log")).unwrap().map(Result::unwrap);
    let files = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<_> = files.map(|file| file.path()).collect();
    paths.sort();
    paths
}

/// Returns a word of 2,000 bytes that can be found in a log.
fn long(number: usize) -> String {
    format!("{:.<2000}", format!("<{number}>"))
}

fn start_with_damaged_snapshots<const N: usize>() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<N>());
    let start_all = || {
        let builders = addresses.each_ref().map(|address| {
            server(data.path(), address).cluster(&addresses).configure(|config| {
                (config.node.compact_after_bytes, config.node.keep_entries) = (8000, 40);
            })
        });
        start(builders).map(|server| server.unwrap().with_timeout(PATIENCE))
    };
    let servers = start_all();
    for number in 0..70 {
        servers[number % N].call(add(&long(0))).unwrap();
    }
    drop(servers);
    for (at, address) in addresses.iter().enumerate() {
        let mut snapshots = log_files(&directory(data.path(), address), "snapshot-");
        snapshots.sort_by_key(|path| fs::metadata(path).unwrap().modified().unwrap());
        snapshots.retain(|path| path.extension().is_none());
        // Only the first server keeps the snapshot before the current one.
        for path in &snapshots[usize::from(at == 0)..] {
            edit(path, |bytes| bytes.fill(0));
        }
    }
    for _ in 0..2 {
        for server in &start_all() {
            assert_eq!(server.read(|words| words.0[&long(0)]).unwrap(), 70);
        }
    }
}

#[test]
fn the_previous_snapshot_replaces_one_that_is_damaged_on_a_single_server() {
    start_with_damaged_snapshots::<1>();
}

#[test]
fn the_previous_snapshot_replaces_one_that_is_damaged_on_all_servers() {
    start_with_damaged_snapshots::<3>();
}

/// Counts commands, but only while its gate is not locked.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Gated {
    count: u64,
    #[serde(skip)]
    gate: Arc<Mutex<()>>,
}

impl Replicated for Gated {
    type Command = String;
    type Reply = u64;

    fn apply(&mut self, _word: String) -> u64 {
        drop(self.gate.lock());
        self.count += 1;
        self.count
    }
}

#[test]
fn a_running_replica_gets_past_a_damaged_entry_that_the_others_have_compacted() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let start = |at: usize, state: Gated| {
        let builder = server_in(&directory(data.path(), &addresses[at]), &addresses[at]);
        let builder = if at == 0 { builder } else { builder.join(&addresses[0]) };
        let builder = builder.configure(|config| {
            config.node.keep_entries = 0;
            config.node.compact_after_bytes = if at == 1 { usize::MAX } else { 4000 };
            (config.raft.max_applying_bytes, config.raft.overrides.max_committed_bytes_per_ready) =
                (1000, 1000);
        });
        builder.start(state).unwrap().with_timeout(PATIENCE)
    };
    let voters = |server: &Server<Gated>| server.status().unwrap().core.membership.voters.nodes().count();
    let [one, two, _three] = [0, 1, 2].map(|at| start(at, Gated::default()));
    wait_until("all servers vote", || voters(&one) == 3);
    for number in 0..20 {
        two.call(long(number)).unwrap();
    }
    // The damaged replica never applies this change of the membership.
    let _four = start(3, Gated::default());
    wait_until("the new server votes", || voters(&two) == 4);
    drop(two);

    let state = Gated::default();
    let gate = Arc::clone(&state.gate);
    let closed = gate.lock().unwrap();
    let two = start(1, state);
    damage_entry(&directory(data.path(), &addresses[1]), "<10>");
    drop(closed);
    wait_until("the replica has the state of another one", || {
        assert!(two.stop_reason().is_none(), "{:?}", two.stop_reason());
        two.metrics().render().contains("event=\"data_repaired\"")
    });
    assert_eq!(two.call(long(20)).unwrap(), 21);
    // Until its replica runs again, the server passes commands to the others.
    wait_until("the replica has the membership of the other one", || voters(&two) == 4);
    drop((one, two));
    let _one = start(0, Gated::default());
    assert_eq!(start(1, Gated::default()).read(|state| state.count).unwrap(), 21);
}

#[test]
fn a_server_with_committed_entries_that_the_leader_lacks_says_so_and_keeps_them() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<3>(), Log::default());
    let path = |at: usize| directory(data.path(), &addresses[at]);
    let again = |at: usize| {
        let builder = server(data.path(), &addresses[at]).logger(log.logger()).configure(|config| {
            (config.node.compact_after_bytes, config.node.keep_entries) = (100_000, 0);
            config.node.catch_up_log_bytes = 0;
        });
        builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
    };
    drop(cluster(data.path(), &addresses));
    let [one, two] = [0, 1].map(again);
    // The copy has the current term, so the next leader has a later one.
    two.call(add("on both")).unwrap();
    copy(&path(1), &data.path().join("old"));
    for _ in 0..20 {
        one.call(add("only on n1")).unwrap();
    }
    drop((one, two));
    fs::remove_dir_all(path(1)).unwrap();
    fs::rename(data.path().join("old"), path(1)).unwrap();
    let [two, _three] = [1, 2].map(again);
    two.call(add("later")).unwrap();

    // The leader's log is shorter than the committed part of this one.
    let (one, admin) = (again(0), admin(&addresses));
    let await_problems = || {
        eventually("the status has it", || {
            let problems = admin.status().ok()?.health.problems.join("\n");
            problems.contains("n1 says: cannot follow the leader: this node has committed entries which the leader lacks").then_some(problems)
        })
    };
    assert!(await_problems().contains("keep its data"));
    // Another thread writes the log lines.
    eventually("both sides log it", || {
        (log.count("has committed entries which the leader lacks") >= 2).then_some(())
    });
    // Now the leader compacts its log, and sends a snapshot.
    for _ in 0..200 {
        two.call(add(&long(0))).unwrap();
    }
    // A follower counts as behind after five seconds.
    thread::sleep(Duration::from_secs(7));
    let problems = await_problems();
    assert!(!problems.contains("its disk and its network") && !problems.contains("invalid"), "{problems}");
    assert_eq!(log.count("invalid message"), 0);

    drop(one);
    let new = data.path().join("new");
    RecoveryPlan::of([path(0)]).unwrap().execute(&new, |_, _| ()).unwrap();
    let recovered = Server::open(new).start(Words::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!(recovered.read(|words| words.0["only on n1"]).unwrap(), 20);
}

/// Stores values, a few levels deeper than they are in a command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Documents {
    shelves: Vec<Vec<Vec<Value>>>,
}

impl Replicated for Documents {
    type Command = Value;
    type Reply = usize;

    fn apply(&mut self, document: Value) -> usize {
        assert!(!document.is_null(), "an empty document");
        self.shelves.push(vec![vec![document]]);
        self.shelves.len()
    }
}

fn start_with_documents(directory: &Path, address: &str) -> (Server<Words>, Group<Documents>) {
    let builder = server_in::<Words>(directory, address).configure(|config| {
        (config.node.compact_after_bytes, config.node.keep_entries) = (500_000, 0);
    });
    let server = builder.start(Words::default()).unwrap().with_timeout(PATIENCE);
    let group = server.group("documents").start(Documents::default()).unwrap().with_timeout(PATIENCE);
    (server, group)
}

/// Has the main group write 30 MB beside a group that makes no snapshots. Only that group may have problems.
fn write_beside_documents(server: &Server<Words>, directory: &Path, address: &str, problem: &str) {
    let word = "b".repeat(100_000);
    for _ in 0..300 {
        server.call(add(&word)).unwrap();
    }
    let (admin, is_named) =
        (admin(&[address.to_owned()]), |text: &String| text.contains(problem) && text.contains("documents"));
    // A server that has just started counts as catching up until it has reported its last entry as applied.
    wait_until("only that group has a problem", || {
        admin
            .status()
            .map(|status| status.health)
            .is_ok_and(|health| !health.problems.is_empty() && health.problems.iter().all(is_named))
    });
    assert_eq!(server.server_status().readiness_failures().count(), 0);
    let segments = log_files(directory, "segment-").len();
    assert!(segments <= 12, "the log has {segments} segments of 1 MiB");
}

#[test]
fn a_state_that_cannot_be_saved_is_a_condition_of_its_group_alone() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let (server, group) = start_with_documents(data.path(), &address);
    group.call(json!("a".repeat(100_000))).unwrap();
    group.call((0..126).fold(json!(1), |inner, _| json!([inner]))).unwrap();
    write_beside_documents(&server, data.path(), &address, "nested");
    let failures = group.status().unwrap().counters.snapshots_failed;
    assert!(failures <= 40, "{failures} attempts are more than one for each segment");
    assert_eq!(group.call(json!(2)).unwrap(), 3);
    drop((group, server));

    let (server, group) = start_with_documents(data.path(), &address);
    assert_eq!(group.call(json!(3)).unwrap(), 4);
    assert_eq!(server.read(|words| words.0[&"b".repeat(100_000)]).unwrap(), 300);
}

#[test]
fn a_state_that_has_failed_is_a_condition_of_its_group_alone() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let (server, group) = start_with_documents(data.path(), &address);
    group.call(json!("a".repeat(100_000))).unwrap();
    group.call(Value::Null).unwrap_err();
    write_beside_documents(&server, data.path(), &address, "an empty document");
}
