//! Kills the leader process under load and checks that each number is issued exactly once. Set `KILLS=40` for
//! a longer run.

use std::{
    env, fs, slice,
    sync::mpsc::{self, Receiver, TryRecvError},
    thread,
};

use quorate_node::{
    GroupId,
    consensus::{Membership, NodeId, Storage as _, StorageWriter as _},
};

use super::{Cluster, NODE, open, retry, run_node};
use crate::{
    Result,
    protocol::{Member, Request},
};

/// This must remain the only test: each node re-executes the test binary, which runs all of its tests.
#[test]
fn numbers_are_issued_exactly_once_across_leader_crashes() -> Result {
    if let Ok(id) = env::var(NODE) {
        return run_node(id.parse()?);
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
    check_that_empty_disks_are_rejected(&mut cluster, fourth)?;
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
        let leader = retry(&cluster.founders, &Request::Leader)?;
        cluster.kill(leader)?;
        cluster.start(leader)?;
    }
    Ok(())
}

fn has_snapshot(cluster: &Cluster, id: u64) -> Result<bool> {
    let (log, _) = open(cluster.directory.path(), id)?;
    let voters = Membership::of_voters(cluster.founders.iter().map(|member| member.id));
    Ok(log.group(GroupId::DEFAULT, NodeId(id), voters)?.reader().snapshot()?.is_some())
}

/// Node 4 is down, so a restarted node 1 can learn node 4's address and incarnation only from the snapshot.
fn check_that_empty_disks_are_rejected(cluster: &mut Cluster, fourth: Member) -> Result {
    let witness = [cluster.founders[0].clone()];
    cluster.compact()?;
    cluster.kill(1)?;
    cluster.start(1)?;
    retry(&witness, &Request::Last)?;
    cluster.kill(3)?;
    for id in [3, 4] {
        fs::remove_dir_all(cluster.directory.path().join(id.to_string()))?;
        let hello = Request::Hello(cluster.member(id)?);
        // On an overloaded machine, a call may also time out.
        let mut errors = (0..60).map(|_| witness[0].call(&hello).unwrap_err().to_string());
        assert!(errors.any(|error| error.contains("different disk")));
    }
    retry(&witness, &Request::Hello(fourth))?;
    Ok(())
}
