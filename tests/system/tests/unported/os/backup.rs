//! What a new cluster gets from a backup or from a recovery.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use quorate::{
    FencingToken, LeadershipChange, Server, ServerBuilder,
    admin::Admin,
    client::Client,
    logging::discard,
    recovery::{Backup, RecoveryPlan},
};
use quorate_simulator::os::{self, Config, Link, Os, sleep};

use crate::{SECOND, cluster::Sum, machine};

const ADDRESSES: [&str; 4] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000", "10.0.0.4:7000"];

/// Two groups with their servers. A backup copies each group from the first of them. The last one is its leader.
const GROUPS: [(&str, [&str; 2]); 2] =
    [("first", [ADDRESSES[1], ADDRESSES[3]]), ("second", [ADDRESSES[2], ADDRESSES[3]])];

fn open(directory: &str) -> ServerBuilder<Sum> {
    Server::open(directory).logger(discard()).configure(|config| config.disk.segment_bytes = 64 << 10)
}

/// Starts a server that is alone in its cluster, and stops it after `work`. Returns the tokens of its main group and of a
/// named one.
fn tokens(directory: &str, work: impl FnOnce(&Server<Sum>)) -> [FencingToken; 2] {
    let server = open(directory).start(Sum::default()).unwrap();
    let group = server.group("more").start(Sum::default()).unwrap();
    let tokens = [server.leadership().next(), group.leadership().next()].map(|change| match change {
        Some(LeadershipChange::Started(guard)) => Some(guard.token()),
        _ => None,
    });
    work(&server);
    server.stop().unwrap();
    tokens.map(Option::unwrap)
}

#[test]
fn a_restored_or_recovered_cluster_has_greater_tokens() {
    let scenario = || {
        tokens("/old", |server| server.admin().backup("/backup").wait(60 * SECOND).unwrap());
        Backup::open("/backup").unwrap().restore("/restored", |_| {}).unwrap();
        RecoveryPlan::of(["/old"]).unwrap().execute("/recovered", |_, _| {}).unwrap();
        // Each start needs an election. So the old cluster reaches terms of which the new ones know nothing.
        let [.., old] = [(); 5].map(|()| tokens("/old", |_| {}));
        for directory in ["/restored", "/recovered"] {
            for (old, new) in old.into_iter().zip(tokens(directory, |_| {})) {
                assert!(new.term < old.term, "{directory}: the terms alone order {old:?} and {new:?}");
                assert!(new > old, "{directory}: {new:?} follows {old:?}");
            }
        }
    };
    let run = |os| machine(&os, 1).start_process("server").spawn("main", scenario).join();
    assert_eq!(os::run(Config::new(1), run).result, Ok(Some(())));
}

/// Starts four servers with the [`GROUPS`], and returns the first one.
fn start(os: &Os) -> (os::Process, Arc<Server<Sum>>) {
    let starting = [1, 2, 3, 4].map(|number| {
        let process = machine(os, number).start_process("server");
        let started = process.spawn("start", move || {
            let builder = open("/data").listen(ADDRESSES[usize::from(number) - 1]).insecure();
            let server = Arc::new(builder.cluster(ADDRESSES).start(Sum::default()).unwrap());
            let groups = GROUPS.map(|(name, on)| server.group(name).on(on).start(Sum::default()).unwrap());
            let running = Arc::clone(&server);
            os::spawn("main", move || (running.wait(), groups));
            server
        });
        (process, started)
    });
    let [first, ..] = starting.map(|(process, started)| (process, started.join().unwrap()));
    let admin = Admin::builder(ADDRESSES).connect();
    admin.group("main").transfer(ADDRESSES[1]).wait(60 * SECOND).unwrap();
    for (name, [_, leader]) in GROUPS {
        admin.group(name).transfer(leader).wait(60 * SECOND).unwrap();
    }
    first
}

/// Takes a backup while a client adds 1 to each group in turn. Returns the sums in the backup.
fn sums_in_backup(os: &Os, is_leader_cut_off: bool) -> [u64; 2] {
    let (process, server) = start(os);
    let [own, far, leader] = [1, 3, 4].map(|number| [10, 0, 0, number].into());
    // The request to copy the second group arrives many commands later than the one for the first group.
    os.set_link(own, far, Link { min_latency: SECOND / 4, max_latency: SECOND / 4, ..Link::default() });
    let is_done = Arc::new(AtomicBool::new(false));
    let is_over = Arc::clone(&is_done);
    os::spawn("client", move || {
        let client = Client::<Sum>::builder(ADDRESSES).timeout(60 * SECOND).connect();
        let groups = GROUPS.map(|(name, _)| client.group::<Sum>(name));
        for group in groups.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            group.call(1).unwrap();
            sleep(SECOND / 50);
        }
    });
    if is_leader_cut_off {
        os.block(own, leader);
    }
    sleep(SECOND);
    let restored = process.spawn("backup", move || {
        server.admin().backup("/backup").wait(60 * SECOND).unwrap();
        is_done.store(true, Ordering::Relaxed);
        Backup::open("/backup").unwrap().restore("/restored", |_| {}).unwrap();
        let restored = open("/restored").start(Sum::default()).unwrap();
        GROUPS.map(|(name, _)| restored.group(name).start(Sum::default()).unwrap().call(0).unwrap())
    });
    let waited = restored.join_timeout(8 * SECOND);
    os.unblock_all();
    waited.unwrap_or_else(os::Task::join).unwrap()
}

/// A leader that the backup cannot reach does not pause its commands, so the backup must try again until it can.
#[test]
fn a_backup_shows_all_groups_at_one_instant() {
    for is_leader_cut_off in [false, true] {
        let outcome = os::run(Config::new(1), |os| sums_in_backup(&os, is_leader_cut_off));
        let [first, second] = outcome.result.unwrap();
        assert!(
            second > 0 && (second..=second + 1).contains(&first),
            "the groups never had the sums {first} and {second} at once (cut off: {is_leader_cut_off})"
        );
    }
}
