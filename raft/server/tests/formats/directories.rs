//! Opens the [samples](crate::samples) that each release has written. All keys must be there, the cluster must have
//! its old ID, and a further write must survive a restart.

use std::{fs, net::TcpListener, path::Path};

use quorate::{
    Consistency, NodeId, Server,
    node::{Node, typed::QueryTyped as _},
    recovery::Backup,
    state::{State, Typed},
};

use crate::{
    files,
    samples::{self, Command, Database, GROUPS, Keys, Store, TIMEOUT, add, builder, copy, keys},
};

/// Calls `check` twice with a copy of each release's sample. Its second argument is the number of keys to expect, and it
/// must add the next one.
fn for_each_release(name: &str, write: fn(&Path), check: impl Fn(&Path, u64)) {
    if let Some(directory) = files::to_add(name) {
        write(&directory);
    }
    for golden in files::all(name) {
        eprintln!("opening {}", golden.display());
        let directory = tempfile::tempdir().unwrap();
        copy(&golden, directory.path());
        for count in [12, 13] {
            check(directory.path(), count);
        }
    }
}

fn check_server<S>(server: &Server<S>, sample: &Path, count: u64)
where
    S: State<Command = Command, Query = (), Answer = Keys>,
{
    let server = server.with_timeout(TIMEOUT);
    let id = fs::read_to_string(sample.join("cluster-id")).unwrap();
    assert_eq!(format!("{:016x}\n", server.cluster_id()), id);
    assert_eq!(server.query(()).unwrap(), keys(count));
    server.call(add(count + 1)).unwrap();
}

fn check_lone_server(sample: &Path, count: u64) {
    check_server(&builder(&sample.join("1")).start(Store::default()).unwrap(), sample, count);
}

fn check_groups(server: &Server<Store>, count: u64) {
    for name in GROUPS {
        let group = server.group(name).start(Store::default()).unwrap().with_timeout(TIMEOUT);
        assert_eq!(group.query(()).unwrap(), keys(count), "{name}");
        group.call(add(count + 1)).unwrap();
    }
}

#[test]
fn lone_server_of_every_release_starts() {
    for_each_release("lone-server", samples::write_lone_server, check_lone_server);
}

#[test]
fn restored_cluster_of_every_release_starts() {
    for_each_release("restored-cluster", samples::write_restored_cluster, check_lone_server);
}

#[test]
fn killed_cluster_of_every_release_starts_and_admits_a_server() {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    for_each_release("three-servers", samples::write_three_servers, |sample, count| {
        let servers = samples::start_cluster(sample, &addresses);
        check_server(&servers[0], sample, count);
        for server in &servers {
            assert_eq!(server.read(|store| store.0.clone()).unwrap(), keys(count + 1));
        }
        if count == 13 {
            let joining = builder(&sample.join("4")).listen("127.0.0.1:0").join(&addresses[0]);
            check_server(&joining.start(Store::default()).unwrap(), sample, count + 1);
        }
    });
}

#[test]
fn named_groups_of_every_release_start() {
    for_each_release("named-groups", samples::write_named_groups, |sample, count| {
        let server = builder(&sample.join("1")).start(Store::default()).unwrap();
        check_server(&server, sample, count);
        check_groups(&server, count);
    });
}

#[test]
fn on_disk_state_of_every_release_starts() {
    for_each_release("on-disk-state", samples::write_on_disk_state, |sample, count| {
        check_server(&builder(&sample.join("1")).start(Database::on_disk()).unwrap(), sample, count);
    });
}

fn check_node(node: &Node<Typed<Store>>, count: u64) {
    samples::propose(node, &add(count + 1));
    let query = node.handle().query_typed((), Consistency::Linearizable);
    assert_eq!(query.wait(TIMEOUT).unwrap().into_result().unwrap(), Some(keys(count + 1)));
}

#[test]
fn standalone_node_of_every_release_starts() {
    for_each_release("standalone-node", samples::write_standalone_node, |sample, count| {
        check_node(&samples::start_node(sample, NodeId(1)), count);
    });
}

#[test]
fn imported_node_of_every_release_keeps_its_epoch() {
    for_each_release("imported-node", samples::write_imported_node, |sample, count| {
        let node = samples::start_node(sample, samples::IMPORTED);
        check_node(&node, count);
        let export = node.handle().export(Consistency::Linearizable).wait(TIMEOUT).unwrap();
        assert_eq!(export.into_result().unwrap().epoch, samples::IMPORTED_EPOCH);
    });
}

#[test]
fn backup_of_every_release_can_be_restored() {
    if let Some(file) = files::to_add("whole-backup") {
        samples::write_backup(&file);
    }
    for golden in files::all("whole-backup") {
        let directory = tempfile::tempdir().unwrap();
        Backup::open(&golden).unwrap().restore(directory.path(), |_| {}).unwrap();
        let server = builder(directory.path()).start(Store::default()).unwrap().with_timeout(TIMEOUT);
        assert_eq!(server.query(()).unwrap(), keys(12), "{golden:?}");
        server.call(add(13)).unwrap();
        check_groups(&server, 12);
    }
}
