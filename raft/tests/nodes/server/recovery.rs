//! Going on after a majority has lost its disks, with real files, threads and sockets.

use std::{collections::BTreeMap, fs};

use quorate::{
    GroupId,
    recovery::{DataDirReport, Plan, RecoveryError, inspect},
};

use super::{data_dirs::copy, *};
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
fn plan(data: &Path, survivors: &[String]) -> Result<Plan, RecoveryError> {
    Plan::of(survivors.iter().map(|address| inspect(directory(data, address)).unwrap()).collect())
}

#[test]
fn one_of_three_servers_goes_on_as_a_successor_which_the_others_join() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    stopped_cluster(data.path(), &addresses);
    let survivor = directory(data.path(), &addresses[2]);
    let before = contents(&survivor);
    addresses[..2].iter().for_each(|lost| fs::remove_dir_all(directory(data.path(), lost)).unwrap());

    let plan = plan(data.path(), &addresses[2..]).unwrap();
    assert!(plan.lost().is_empty() && !plan.is_needless());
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
    wait_until("all are members", || first.status().core.membership.voters.nodes().count() == 3);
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
    wait_until("both are members", || first.status().core.membership.voters.nodes().count() == 2);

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

#[test]
fn what_one_of_the_survivors_knows_to_be_committed_is_never_given_up_for_a_damaged_one() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    stopped_cluster(data.path(), &addresses);
    let path = |at: usize| directory(data.path(), &addresses[at]);
    // The second server goes on without the third, which misses what follows.
    copy(&path(1), &data.path().join("older"));
    let [one, two] = start([0, 1].map(|at| server(data.path(), &addresses[at]))).map(Result::unwrap);
    one.call(add("late")).unwrap();
    two.read(|_| ()).unwrap();
    two.stop().unwrap();
    drop(one);

    let survivors = plan(data.path(), &addresses[1..]).unwrap();
    assert_eq!(survivors.directory_of(&survivors.choices()[0]), path(1).canonicalize().unwrap());
    assert!(survivors.is_needless(), "two of three are a majority: {survivors}");
    let twice = Plan::of(vec![inspect(path(1)).unwrap(), inspect(data.path().join("older")).unwrap()]);
    assert!(matches!(twice, Err(RecoveryError::SameServer { .. })), "{twice:?}");

    let segment = path(1).join("log/segment-0000000000000001");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[4096 + 200] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let damaged = inspect(path(1)).unwrap();
    assert!(damaged.damage().is_some_and(|damage| damage.contains("segment")), "{damaged}");
    let damaged_too = Plan::of(vec![damaged.clone()]).unwrap_err().to_string();
    assert!(damaged_too.contains("cannot create a new cluster from these directories"), "{damaged_too}");
    let other = Plan::of(vec![damaged, inspect(path(2)).unwrap()]).unwrap();
    assert_eq!(other.directory_of(&other.choices()[0]), path(2).canonicalize().unwrap());
    assert!(other.to_string().contains("not used"), "{other}");
}

#[test]
fn a_report_can_be_carried_to_another_machine() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    server.call(add("a")).unwrap();
    let running = inspect(directory(data.path(), &addresses[0])).unwrap();
    let plan = Plan::of(vec![running]).unwrap();
    let in_use = plan.execute(data.path().join("new"), |_, _| ());
    assert!(matches!(in_use, Err(RecoveryError::InUse(_))), "{in_use:?}");
    server.stop().unwrap();
    drop(server);

    let found = inspect(directory(data.path(), &addresses[0])).unwrap();
    let carried: DataDirReport = serde_json::from_str(&serde_json::to_string(&found).unwrap()).unwrap();
    assert_eq!(carried, found);
    let elsewhere = data.path().join("elsewhere");
    fs::rename(found.directory(), &elsewhere).unwrap();
    let plan = Plan::of(vec![carried.moved_to(&elsewhere)]).unwrap();
    assert_eq!(plan.directories().collect::<Vec<_>>(), [&elsewhere]);
    assert_eq!(plan.choices()[0].group, GroupId::MAIN);
    plan.execute(data.path().join("newer"), |_, _| ()).unwrap();
}
