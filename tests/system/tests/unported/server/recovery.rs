//! Going on after a majority has lost its disks, with real files, threads and sockets.

use std::{collections::BTreeMap, fs};

use quorate::recovery::{RecoveryError, RecoveryPlan};

use super::{
    data_dirs::{copy, damage_entry, edit, find_in_log},
    *,
};
use crate::log::Log;

/// Three servers with a group beside the main one, all of them stopped again after some commands.
fn stopped_cluster(data: &Path, addresses: &[String; 3]) {
    let servers = cluster(data, addresses);
    servers[0].call(add("main")).unwrap();
    let groups = servers.each_ref().map(start_group);
    groups.iter().for_each(|group| assert!(group.call(add("group")).is_ok()));
    servers[1].call(add("main")).unwrap();
    servers.iter().for_each(|server| server.stop().unwrap());
}

fn start_group(server: &Server<Words>) -> quorate::Group<Words> {
    server.group("words").start(Words::default()).unwrap().with_timeout(PATIENCE)
}

/// What is in a directory: each file with its contents.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let (folders, files): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let files = files.into_iter().map(|path| (path.clone(), fs::read(path).unwrap()));
    folders.iter().flat_map(|folder| contents(folder)).chain(files).collect()
}

/// The plan with what these servers have left.
fn plan(data: &Path, survivors: &[String]) -> Result<RecoveryPlan, RecoveryError> {
    RecoveryPlan::of(survivors.iter().map(|address| directory(data, address)))
}

#[test]
fn one_of_three_servers_goes_on_as_a_successor_which_the_others_join() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    stopped_cluster(data.path(), &addresses);
    let survivor = directory(data.path(), &addresses[2]);
    let before = contents(&survivor);
    addresses[..2].iter().for_each(|lost| fs::remove_dir_all(directory(data.path(), lost)).unwrap());

    let plan = plan(data.path(), &addresses[2..]).unwrap();
    assert!(!plan.has_loss() && !plan.has_majority());
    let text = plan.to_string();
    assert!(text.contains("words") && text.contains("only n1 n2 had them"), "{text}");
    let new = data.path().join("new");
    plan.execute(&new, |_, _| ()).unwrap();
    assert!(contents(&survivor) == before, "the survivor's data are as they were");
    let again = plan.execute(&new, |_, _| ()).unwrap_err().to_string();
    assert!(again.contains("is not empty"), "{again}");

    let first = server_in(&new, &addresses[2]).start(Words::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!(first.read(|words| words.0["main"]).unwrap(), 2);
    let group = start_group(&first);
    assert_eq!(group.read(|words| words.0["group"]).unwrap(), 3);
    let join = |at: usize| server(data.path(), &addresses[at]).join(&addresses[2]);
    let others = start([join(0), join(1)]).map(|server| server.unwrap().with_timeout(PATIENCE));
    for (before, other) in (3..).zip(&others) {
        assert_eq!(other.read(|words| words.0["main"]).unwrap(), 2);
        assert_eq!(start_group(other).call(add("group")).unwrap(), before + 1);
    }
    wait_until("all are members", || first.status().unwrap().core.membership.voters.nodes().count() == 3);
    // The new cluster survives what the old one would have survived.
    first.stop().unwrap();
    assert_eq!(others[0].call(add("main")).unwrap(), 3);
}

#[test]
fn a_server_of_the_old_cluster_that_comes_back_is_refused_and_told_why() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    stopped_cluster(data.path(), &addresses);
    let new = data.path().join("new");
    plan(data.path(), &addresses[2..]).unwrap().execute(&new, |_, _| ()).unwrap();
    let log = Log::default();
    let first = server_in(&new, &addresses[2]).logger(log.logger()).start(Words::default()).unwrap();
    let first = first.with_timeout(PATIENCE);
    let joined = server(data.path(), "new-2").listen(&addresses[1]).join(&addresses[2]);
    let joined = joined.start(Words::default()).unwrap();
    let _groups = [&first, &joined].map(start_group);
    wait_until("both are members", || first.status().unwrap().core.membership.voters.nodes().count() == 2);

    let old_log = Log::default();
    let old = server(data.path(), &addresses[0]).logger(old_log.logger()).start(Words::default()).unwrap();
    wait_until("it is told", || old_log.count("a new cluster has taken over the state of this node's") > 0);
    wait_until("the others tell", || {
        log.count("belongs to the old cluster, whose state this one has taken over") > 0
    });
    assert_eq!(first.call(add("main")).unwrap(), 3);
    // It asks the others about itself every second, and must not become a member by that.
    thread::sleep(Duration::from_secs(3));
    assert_eq!(first.addresses().len(), 2);
    assert!(old.stop_reason().is_none(), "if its cluster still exists, it is needed there");
    drop(joined);
}

/// The number of keys that the tests of damage write, and the number of those that the third server gets.
const KEYS: (usize, usize) = (150, 100);

/// The keys are long, so that they fill many pages of the log.
fn key(number: usize) -> String {
    format!("key {number:03}{:200}", "")
}

/// Returns the directories of three stopped servers, of which the third has missed the last keys. The group "late" is
/// created after the last key.
fn cluster_with_keys(data: &Path) -> [PathBuf; 3] {
    let addresses = free_addresses::<3>();
    let [one, two, three] = cluster(data, &addresses);
    let write = |number| assert_eq!(one.call(add(&key(number))).unwrap(), 1);
    (0..KEYS.1).for_each(write);
    three.read(|_| ()).unwrap();
    drop(three);
    (KEYS.1..KEYS.0).for_each(write);
    let start = |server: &Server<Words>| server.group("late").timeout(PATIENCE).start(()).unwrap();
    let groups = [&one, &two].map(start);
    groups[0].clone().with_timeout(PATIENCE).call(()).unwrap();
    two.read(|_| ()).unwrap();
    [one, two].iter().for_each(|server| server.stop().unwrap());
    addresses.map(|address| directory(data, &address))
}

/// Returns the plan for copies of the directories after `damage`.
fn plan_after<const N: usize>(
    data: &Path,
    from: [&PathBuf; N],
    damage: impl FnOnce(&[PathBuf; N]),
) -> RecoveryPlan {
    let copies = from.map(|directory| {
        let to = tempfile::tempdir_in(data).unwrap().keep();
        copy(directory, &to);
        to
    });
    damage(&copies);
    RecoveryPlan::of(copies).unwrap()
}

/// Executes a plan, and checks that the new cluster has exactly the first `count` keys.
fn expect_keys(plan: &RecoveryPlan, count: usize) {
    let new = tempfile::tempdir().unwrap();
    plan.execute(new.path(), |_, _| ()).unwrap();
    let server = server_in(new.path(), "127.0.0.1:0").start(Words::default()).unwrap().with_timeout(PATIENCE);
    let expected: BTreeMap<_, _> = (0..count).map(|number| (key(number), 1)).collect();
    assert!(server.read(|words| words.0.clone()).unwrap() == expected, "{plan}");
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
    let data = tempfile::tempdir().unwrap();
    let (data, [one, two, three]) = (data.path(), &cluster_with_keys(data.path()));
    for damaged in [&[30, 60][..], &[130, 60, 90]] {
        let plan = plan_after(data, [one, two, three], |copies| {
            copies.iter().zip(damaged).for_each(|(copy, number)| damage_entry(copy, &key(*number)));
        });
        assert!(plan.has_majority() && plan.to_string().contains("first start them as they are"), "{plan}");
        expect_keys(&plan, KEYS.0);
    }

    // Neither of these servers can start.
    let plan = plan_after(data, [one, two], |[one, two]| {
        make_gap(one, 10);
        make_gap(two, 90);
        fs::remove_file(two.join("identity")).unwrap();
    });
    assert!(!plan.has_majority() && plan.to_string().contains("has lost its identity"), "{plan}");
    expect_keys(&plan, KEYS.0);

    assert!(plan_after(data, [three, two], |_| ()).groups()[0].missing.is_empty());
    let twice = RecoveryPlan::of([one, one]);
    assert!(matches!(twice, Err(RecoveryError::SameServer(..))), "{twice:?}");
}

#[test]
fn a_recovery_stops_at_an_entry_that_is_intact_nowhere_and_needs_consent() {
    let data = tempfile::tempdir().unwrap();
    let (data, [one, two, three]) = (data.path(), &cluster_with_keys(data.path()));
    let hole = plan_after(data, [one, two, three], |[one, two, _]| {
        [one, two].iter().for_each(|copy| damage_entry(copy, &key(120)));
    });
    let cut_short = plan_after(data, [one, three], |[one, _]| {
        let (segment, _) = find_in_log(one, &key(0));
        edit(&segment, |bytes| bytes.truncate(4096));
    });
    let gap = plan_after(data, [one], |[one]| make_gap(one, 40));
    let cases = [
        (hole, 120, "the main group loses entries"),
        (cut_short, KEYS.1, "the end of the log cannot be read on n1"),
        (gap, 40, "the main group loses entries"),
    ];
    for (plan, count, loss) in cases {
        let new = data.join("new");
        let refused = plan.execute(&new, |_, _| ());
        assert!(
            matches!(&refused, Err(RecoveryError::LossNotAccepted(text)) if text.contains(loss)),
            "{plan}"
        );
        assert!(!new.exists());
        expect_keys(&plan.accept_loss(), count);
    }
}

#[test]
fn the_snapshot_before_a_damaged_one_is_used() {
    let data = tempfile::tempdir().unwrap();
    let (data, path) = (data.path(), data.path().join("only"));
    let builder = server_in(&path, "127.0.0.1:0")
        .configure(|config| (config.node.compact_after_bytes, config.node.keep_entries) = (4_000, 40));
    let server = builder.start(Words::default()).unwrap().with_timeout(PATIENCE);
    // The log must not begin with its first entry any more.
    let mut count = 0;
    while count < 80 || server.status().unwrap().counters.snapshots_made < 2 {
        server.call(add(&key(count))).unwrap();
        count += 1;
    }
    drop(server);
    let log = quorate::log::inspect(&path.join("log")).unwrap();
    let group = &log.log.as_ref().unwrap().groups[1];
    let current = log.snapshots.iter().position(|file| Some(file.last) == group.snapshot).unwrap();
    // The server may have saved a later one just before it stopped.
    for file in &log.snapshots[current..] {
        edit(&file.path, |bytes| *bytes.last_mut().unwrap() ^= 1);
    }
    let (plan, earlier) = (plan_after(data, [&path], |_| ()), log.snapshots[current - 1].last);
    // On a busy machine, the snapshots may be far apart.
    if group.first <= earlier.index.next() {
        expect_keys(&plan, count);
    } else {
        assert!(plan.has_loss(), "{plan}");
    }
}

#[test]
fn the_directory_of_a_running_server_is_not_recovered() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    server.call(add("a")).unwrap();
    let plan = RecoveryPlan::of([directory(data.path(), &addresses[0])]).unwrap();
    let in_use = plan.execute(data.path().join("new"), |_, _| ());
    assert!(matches!(in_use, Err(RecoveryError::InUse(_))), "{in_use:?}");
    server.stop().unwrap();
    drop(server);

    let elsewhere = data.path().join("elsewhere");
    fs::rename(directory(data.path(), &addresses[0]), &elsewhere).unwrap();
    RecoveryPlan::of([elsewhere]).unwrap().execute(data.path().join("newer"), |_, _| ()).unwrap();
}
