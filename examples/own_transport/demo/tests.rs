//! Tests the service with crashes and a lost disk.

use std::{
    env, fs, slice,
    sync::mpsc::{self, Receiver, TryRecvError},
    thread,
};

use quorate_node::{
    GroupId,
    consensus::{Membership, Storage as _, StorageWriter as _},
};

use super::{Cluster, NODE, open, retry, run_node};
use crate::{
    Result,
    protocol::{Member, Request},
    service,
};

/// Each node re-executes the test binary and runs only this test, which then acts as the node.
pub(super) const NODE_TEST: &str = "numbers_are_issued_exactly_once_across_leader_crashes";

/// Kills the leader process under load. Set `KILLS=40` for a longer run.
#[test]
fn numbers_are_issued_exactly_once_across_leader_crashes() -> Result {
    if let Ok(machine) = env::var(NODE) {
        return run_node(machine.parse()?);
    }
    let kills = env::var("KILLS").map_or(Ok(4), |kills| kills.parse())?;
    let mut cluster = Cluster::new()?;
    let founders = cluster.founders.clone();
    let fourth = cluster.member(4)?;
    let first = Request::Next { client: 0, sequence: 1 };
    let mut numbers = vec![retry(&founders, &first)?];
    // Under load, some follower usually lags, so a leader may keep its log back to the previous snapshot.
    cluster.compact()?;

    let mut clients = Vec::new();
    let mut members = founders.clone();
    members.push(fourth.clone());
    for client in 1..=8 {
        members.rotate_left(1);
        let members = members.clone();
        let (stop, stopped) = mpsc::channel();
        clients.push((stop, thread::spawn(move || run_client(client, &members, &stopped))));
    }
    kill_leaders(&mut cluster, kills / 2)?;
    cluster.compact()?;
    cluster.start(4)?;
    retry(&founders, &Request::Join(fourth.clone()))?;
    kill_leaders(&mut cluster, kills - kills / 2)?;
    for (stop, client) in clients {
        drop(stop);
        numbers.extend(client.join().unwrap()?);
    }

    let count = numbers.len() as u64;
    for member in members.chunks(1) {
        assert_eq!(retry(member, &Request::Last)?, count, "each request should apply exactly once");
    }
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=count), "missing or duplicate numbers");
    assert_eq!(retry(slice::from_ref(&fourth), &first)?, 1, "the snapshot should include sessions");

    cluster.kill(4)?;
    assert!(has_snapshot(&cluster, 4)?, "node 4 should have received a snapshot (it never takes one)");
    println!("{kills} kills: the clients got exactly the numbers 1 to {count}, and all four nodes agree");
    Ok(())
}

fn run_client(client: u64, members: &[Member], stopped: &Receiver<()>) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        let sequence = numbers.len() as u64 + 1;
        numbers.push(retry(members, &Request::Next { client, sequence })?);
    }
    Ok(numbers)
}

fn kill_leaders(cluster: &mut Cluster, kills: u32) -> Result {
    for _ in 0..kills {
        let goal = retry(&cluster.founders, &Request::Last)? + 50;
        let mut polls = 0;
        while retry(&cluster.founders, &Request::Last)? < goal {
            polls += 1;
            assert!(polls < 100_000, "clients are not making progress");
        }
        let leader = cluster.leader()?;
        cluster.kill(leader)?;
        cluster.start(leader)?;
    }
    Ok(())
}

fn has_snapshot(cluster: &Cluster, machine: u64) -> Result<bool> {
    let (log, own) = open(cluster.directory.path(), machine)?;
    Ok(log.group(GroupId::DEFAULT, own.id, Membership::default())?.reader().snapshot()?.is_some())
}

#[test]
fn wiped_node_does_not_elect_a_node_that_missed_a_write() -> Result {
    let mut cluster = Cluster::new()?;
    let founders = cluster.founders.clone();
    // With the membership in its snapshot, node 3 campaigns after a restart just as after a partition.
    cluster.compact()?;
    cluster.kill(3)?;
    assert_eq!(retry(&founders, &Request::Next { client: 1, sequence: 1 })?, 1);
    cluster.kill(1)?;
    cluster.kill(2)?;
    fs::remove_dir_all(cluster.directory.path().join("2"))?;
    let wiped = cluster.member(2)?;
    cluster.start(2)?;
    cluster.start(3)?;

    for member in [&wiped, &founders[2]] {
        // Wait until the node is running.
        retry(slice::from_ref(member), &Request::Hello(founders[0].clone()))?;
    }
    // Only node 1 has the write. Each attempt to read waits for several election timeouts.
    for _ in 0..3 {
        let last = founders[2].call(&Request::Last).map(|(last, _)| last);
        assert!(last.is_err(), "the write is lost: the last number is {last:?}");
    }

    cluster.start(1)?;
    retry(&founders, &Request::Remove(founders[1].id))?;
    retry(&founders, &Request::Join(wiped.clone()))?;
    assert_eq!(retry(&[wiped], &Request::Last)?, 1);
    Ok(())
}

#[test]
fn cluster_is_created_only_in_an_empty_log() -> Result {
    let directory = tempfile::tempdir()?;
    service::create_cluster(&service::open_log(directory.path())?)?;
    assert!(service::create_cluster(&service::open_log(directory.path())?).is_err());
    Ok(())
}
