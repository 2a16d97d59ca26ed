//! Tests recovering a new cluster from the surviving data after quorum loss.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use quorate::recovery::{RecoveryError, RecoveryPlan};
use quorate_simulator::os::file_system;

use crate::support::{
    files::{contents, copy, corrupt_entry, edit, exists, find_in_log},
    *,
};

/// Runs three servers with a named group for some commands. Returns their addresses, and the plan for the last of them.
fn stopped_cluster() -> ([String; 3], RecoveryPlan) {
    let addresses = addresses();
    let servers = cluster(&addresses);
    servers[0].call(add("main")).unwrap();
    for group in servers.each_ref().map(|server| start_on(server, "words")) {
        group.call(add("group")).unwrap();
    }
    servers[2].call(add("main")).unwrap();
    drop(servers);
    let plan = RecoveryPlan::of([directory(&addresses[2])]).unwrap();
    (addresses, plan)
}

#[test]
fn one_survivor_starts_a_new_cluster_that_the_others_join() {
    simulate(|| {
        let (addresses, plan) = stopped_cluster();
        let before = contents(&directory(&addresses[2]));
        addresses[..2].iter().for_each(|lost| file_system().rename(&directory(lost), &unused()).unwrap());
        assert!(!plan.has_loss() && !plan.has_majority());
        ["words", "only n1 n2 had them"].iter().for_each(|part| assert_contains(&plan, part));
        plan.execute("/new", |_, _| ()).unwrap();
        assert!(contents(&directory(&addresses[2])) == before, "the survivor's data are as they were");
        assert_contains(&plan.execute("/new", |_, _| ()).unwrap_err(), "is not empty");

        let first = start_one(server_in("/new".as_ref(), &addresses[2]).join(&addresses[0]));
        assert_eq!(
            (first.query(count("main")), start_on(&first, "words").query(count("group"))),
            (Ok(2), Ok(3))
        );
        let others = start([0, 1].map(|at| server(&addresses[at]).join(&addresses[2]))).map(Result::unwrap);
        for (expected, other) in (4..).zip(&others) {
            assert_eq!(start_on(other, "words").call(add("group")).unwrap(), expected);
            assert_eq!(other.query(count("main")).unwrap(), 2);
        }
        wait_until("all are members", || voter_count(&first) == 3);
        // The new cluster survives what the old one would have survived.
        first.stop().unwrap();
        assert_eq!(others[0].call(add("main")).unwrap(), 3);
    });
}

#[test]
fn server_from_old_cluster_is_rejected() {
    simulate(|| {
        let ((addresses, plan), log, old_log) = (stopped_cluster(), Log::default(), Log::default());
        plan.execute("/new", |_, _| ()).unwrap();
        let first =
            start_one(server_in("/new".as_ref(), &addresses[2]).join(&addresses[1]).logger(log.logger()));
        let joined = start_one(server_in("/joined".as_ref(), &addresses[1]).join(&addresses[2]));
        let _groups = [&first, &joined].map(|server| start_on(server, "words"));
        wait_until("both are members", || voter_count(&first) == 2);

        let old = start_one(server(&addresses[0]).logger(old_log.logger()));
        wait_until("both sides say so", || {
            old_log.count("a new cluster has taken over the state of this node's") > 0
                && log.count("belongs to the old cluster, from which this one was restored") > 0
        });
        assert_eq!(first.call(add("main")).unwrap(), 3);
        // It asks the others about itself every second, and must not become a member by that.
        sleep(3 * SECOND);
        assert_eq!(first.addresses().len(), 2);
        assert!(old.stop_reason().is_none(), "if its cluster still exists, it is needed there");
    });
}

#[test]
fn returning_majority_is_isolated_from_new_cluster() {
    simulate(|| {
        let (addresses, plan) = stopped_cluster();
        plan.execute("/new", |_, _| ()).unwrap();
        let new = start_one(server_in("/new".as_ref(), &addresses[2]));
        let old = start([0, 1].map(|at| server::<Words>(&addresses[at]))).map(Result::unwrap);
        assert_eq!((old[0].call(add("old")), new.call(add("new"))), (Ok(1), Ok(1)));
        sleep(3 * SECOND);
        assert_eq!((old[1].query(count("new")), new.query(count("old"))), (Ok(0), Ok(0)));
    });
}

/// The number of keys that the corruption tests write.
const KEYS: usize = 150;

/// The number of those keys that reach the third server.
const KEYS_ON_THIRD: usize = 100;

/// The keys are long, so that they fill many pages of the log.
fn key(number: usize) -> String {
    format!("key {number:03}{:200}", "")
}

/// Returns a path at which nothing exists.
fn unused() -> PathBuf {
    format!("/directory-{}", quorate::internals::env::random_u64()).into()
}

/// Returns the directories of three stopped servers, of which the third has missed the last keys. The group "late" is
/// created after the last key.
fn cluster_with_keys() -> [PathBuf; 3] {
    let addresses = addresses();
    // All keys fit into one segment.
    let [one, two, three] =
        cluster_with::<Words, 3>(&addresses, |config| config.disk.segment_bytes = 256 << 10);
    let write = |number| assert_eq!(one.call(add(&key(number))).unwrap(), 1);
    (0..KEYS_ON_THIRD).for_each(write);
    three.read(|_| ()).unwrap();
    drop(three);
    (KEYS_ON_THIRD..KEYS).for_each(write);
    [&one, &two].map(|server| start_on(server, "late"))[0].call(add("a")).unwrap();
    two.read(|_| ()).unwrap();
    addresses.map(|address| directory(&address))
}

/// Copies the directories, applies `corruption` to the copies, and returns their recovery plan.
fn plan_after<const N: usize>(from: [&PathBuf; N], corruption: impl FnOnce(&[PathBuf; N])) -> RecoveryPlan {
    let copies = [(); N].map(|()| unused());
    from.iter().zip(&copies).for_each(|(from, to)| copy(from, to));
    corruption(&copies);
    RecoveryPlan::of(copies).unwrap()
}

/// Executes a plan, and checks that the new cluster has exactly the first `count` keys.
fn expect_keys(plan: &RecoveryPlan, count: usize) {
    let new = unused();
    plan.execute(&new, |_, _| ()).unwrap();
    let server = start_one(server_in(&new, "127.0.0.1:0"));
    let expected: BTreeMap<_, _> = (0..count).map(|number| (key(number), 1)).collect();
    assert!(server.read(|words| words.counts.clone()).unwrap() == expected, "{plan}");
}

/// Overwrites three pages with zeros, from the entry of this key on, and the whole index zone.
fn make_gap(directory: &Path, number: usize) {
    let (segment, at) = find_in_log(directory, &key(number));
    edit(&segment, |bytes| {
        [0..bytes.len() / 8, at..at + 3 * 4096].into_iter().for_each(|range| bytes[range].fill(0));
    });
}

#[test]
fn nothing_is_lost_while_each_entry_is_intact_somewhere() {
    simulate(|| {
        let [one, two, three] = &cluster_with_keys();
        for corrupt in [&[30, 60][..], &[130, 60, 90]] {
            let plan = plan_after([one, two, three], |copies| {
                copies.iter().zip(corrupt).for_each(|(copy, number)| corrupt_entry(copy, &key(*number)));
            });
            assert!(
                plan.has_majority() && plan.to_string().contains("try starting them as they are"),
                "{plan}"
            );
            expect_keys(&plan, KEYS);
        }

        // Neither of these servers can start.
        let plan = plan_after([one, two], |[one, two]| {
            make_gap(one, 10);
            make_gap(two, 90);
            file_system().remove(&two.join("identity")).unwrap();
        });
        assert!(!plan.has_majority() && plan.to_string().contains("has lost its identity"), "{plan}");
        expect_keys(&plan, KEYS);

        assert!(plan_after([three, two], |_| ()).groups()[0].missing.is_empty());
        assert!(matches!(RecoveryPlan::of([one, one]), Err(RecoveryError::SameServer(..))));
    });
}

#[test]
fn lossy_recovery_requires_accept_loss() {
    simulate(|| {
        let [one, two, three] = &cluster_with_keys();
        let hole =
            plan_after([one, two, three], |it| it[..2].iter().for_each(|it| corrupt_entry(it, &key(120))));
        let cut_short = plan_after([one, three], |[one, _]| {
            edit(&find_in_log(one, &key(0)).0, |bytes| bytes.truncate(4096));
        });
        for (plan, count, loss) in [
            (hole, 120, "the main group loses entries"),
            (cut_short, KEYS_ON_THIRD, "the end of the log cannot be read on n1"),
            (plan_after([one], |[one]| make_gap(one, 40)), 40, "the main group loses entries"),
        ] {
            let rejected = plan.execute("/new", |_, _| ());
            assert!(
                matches!(&rejected, Err(RecoveryError::LossNotAccepted(it)) if it.contains(loss)),
                "{plan}"
            );
            assert!(!exists("/new".as_ref()));
            expect_keys(&plan.accept_loss(), count);
        }
    });
}

#[test]
fn recovery_falls_back_to_previous_snapshot() {
    simulate(|| {
        let (path, mut count) = (unused(), 0);
        let server = start_one(server_in(&path, "127.0.0.1:0").configure(|config| {
            config.node.compact_after_bytes = 4_000;
        }));
        // The log must not begin with its first entry any more.
        while count < 80 || server.status().unwrap().counters.snapshots_created < 2 {
            server.call(add(&key(count))).unwrap();
            count += 1;
        }
        drop(server);
        let log = quorate::log::inspect(&path.join("log")).unwrap();
        let group = &log.log.as_ref().unwrap().groups[1];
        assert!(group.first.0 > 1);
        // The server may have saved a later snapshot just before it stopped.
        for file in log.snapshots.iter().skip_while(|file| Some(file.last) != group.snapshot) {
            edit(&file.path, |bytes| *bytes.last_mut().unwrap() ^= 1);
        }
        expect_keys(&RecoveryPlan::of([path]).unwrap(), count);
    });
}

#[test]
fn directory_of_a_running_server_is_not_recovered() {
    simulate(|| {
        let server = start_one(server_in("/data".as_ref(), "127.0.0.1:0"));
        server.call(add("a")).unwrap();
        let in_use = RecoveryPlan::of(["/data"]).unwrap().execute("/new", |_, _| ());
        assert!(matches!(in_use, Err(RecoveryError::InUse(_))), "{in_use:?}");
        drop(server);
        file_system().rename("/data".as_ref(), "/elsewhere".as_ref()).unwrap();
        RecoveryPlan::of(["/elsewhere"]).unwrap().execute("/newer", |_, _| ()).unwrap();
    });
}
