//! Tests `TestCluster`, which applications use in their integration tests.

use std::{env, fs, net::TcpListener, path::Path};

use quorate::{Server, TestCluster};

use super::guest::in_own_process;
use crate::support::*;

fn start_cluster() -> TestCluster<Words> {
    raise_descriptor_limit();
    let start = Instant::now();
    let cluster = TestCluster::start(3, Words::default()).unwrap();
    eprintln!("cluster started in {:?}", start.elapsed());
    cluster
}

fn count_on(server: &Server<Words>) -> u64 {
    server.with_timeout(REAL_TIMEOUT).query(count("a")).unwrap()
}

/// Stops the leader between two commands, and restarts it.
fn fail_over(cluster: &mut TestCluster<Words>) {
    let client = cluster.client().with_timeout(REAL_TIMEOUT);
    assert_eq!(client.call(add("a")), Ok(1));
    let leader = cluster.leader().unwrap();
    let id = cluster.server(leader).id();
    cluster.stop(leader).unwrap();
    assert_eq!(cluster.servers().count(), 2);
    assert_ne!(cluster.leader().unwrap(), leader);
    assert_eq!(client.call(add("a")), Ok(2));
    cluster.restart(leader).unwrap();
    assert_eq!(cluster.server(leader).id(), id);
    assert_eq!(count_on(cluster.server(leader)), 2);
}

/// Returns the size of a file or directory tree, with each file rounded up to whole blocks.
fn disk_usage(path: &Path) -> u64 {
    // A running server may delete a file at any time.
    let mut bytes = fs::metadata(path).map_or(0, |metadata| metadata.len().next_multiple_of(4096));
    if let Ok(entries) = fs::read_dir(path) {
        for entry in entries {
            bytes += disk_usage(&entry.unwrap().path());
        }
    }
    bytes
}

#[test]
fn data_survives_a_failover_and_a_full_restart() {
    let mut cluster = start_cluster();
    fail_over(&mut cluster);
    for index in 0..3 {
        cluster.stop(index).unwrap();
    }
    for index in 0..3 {
        cluster.restart(index).unwrap();
    }
    for server in cluster.servers() {
        assert_eq!(count_on(server), 2);
    }
}

#[test]
fn minimum_size_is_one() {
    assert_contains(&TestCluster::start(0, Words::default()).unwrap_err(), "greater than 0");
    let mut cluster = TestCluster::start(1, Words::default()).unwrap();
    cluster.restart(0).unwrap();
    assert_eq!(cluster.leader(), Ok(0));
    assert_eq!(cluster.client().with_timeout(REAL_TIMEOUT).call(add("a")), Ok(1));
}

#[test]
fn restart_uses_another_port_if_its_own_was_taken() {
    let mut cluster = start_cluster();
    let old_address = cluster.addresses().remove(0);
    cluster.stop(0).unwrap();
    let _occupant = eventually("the port is free", || TcpListener::bind(&old_address).ok());
    cluster.restart(0).unwrap();
    assert_ne!(cluster.addresses()[0], old_address);
    assert_eq!(count_on(cluster.server(0)), 0);

    // A quorum now needs the server with the new address.
    cluster.stop(1).unwrap();
    assert_eq!(cluster.client().with_timeout(REAL_TIMEOUT).call(add("a")), Ok(1));
}

#[test]
fn data_is_small_and_drop_deletes_it() {
    in_own_process(|| {
        let mut cluster = start_cluster();
        fail_over(&mut cluster);
        let bytes = disk_usage(&env::temp_dir());
        eprintln!("cluster uses {bytes} bytes of disk space");
        assert!((100_000..10_000_000).contains(&bytes), "{bytes}");

        let clone = cluster.server(0).clone();
        drop(cluster);
        assert!(clone.stop_reason().is_some());
        assert_eq!(fs::read_dir(env::temp_dir()).unwrap().count(), 0);
    });
}

#[cfg(unix)]
#[test]
fn eight_clusters_run_with_1024_file_descriptors() {
    in_own_process(|| {
        super::descriptor_limit::limit_descriptors(1024);
        let starting = [(); 8].map(|()| spawn(|| TestCluster::start(3, Words::default()).unwrap()));
        let mut clusters = starting.map(|join| join());
        std::thread::scope(|scope| {
            for cluster in &mut clusters {
                scope.spawn(|| fail_over(cluster));
            }
        });
        eprintln!("{} file descriptors are open", fs::read_dir("/dev/fd").unwrap().count());
    });
}
