//! Reads that wait until the state has changed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use quorate::{node::RefusalReason, typed::CallError};

use super::*;
use crate::executor::block_on;

/// How often a word was added, if that is more than `seen`.
fn more_than(seen: u64, word: &'static str) -> impl Fn(&Words) -> Option<u64> + Send + Sync + 'static {
    move |words| words.0.get(word).copied().filter(|count| *count > seen)
}

fn count(word: &str) -> Command {
    Command::Count(word.to_owned())
}

/// The simulator checks how soon they are told ("prompt notification").
#[test]
fn a_change_is_told_on_every_server_and_to_clients() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let client = client(addresses);
    // The first call connects, which may take a while.
    assert_eq!(client.watch(count("a"), &7).unwrap(), 0);
    for seen in 0..2 {
        let mut waiting: Vec<_> =
            servers.iter().map(|server| server.wait_until_async(more_than(seen, "a"))).collect();
        thread::scope(|scope| {
            let mut threads: Vec<_> =
                waiting.drain(..).map(|mut wait| scope.spawn(move || wait.wait(PATIENCE))).collect();
            let client = client.clone();
            threads.push(scope.spawn(move || client.watch(count("a"), &seen)));
            // By now, all of them have found nothing.
            thread::sleep(Duration::from_millis(300));
            assert!(threads.iter().all(|thread| !thread.is_finished()), "somebody was told of nothing");
            assert_eq!(servers[0].call(add("a")).unwrap(), seen + 1);
            threads.into_iter().for_each(|thread| assert_eq!(thread.join().unwrap(), Ok(seen + 1)));
        });
    }
}

#[test]
fn who_waits_misses_no_change_while_leaders_change_and_servers_stop() {
    const CHANGES: u64 = 60;
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let client = client(addresses);
    let follow = |client: Client<Words>| {
        let mut seen = 0;
        while seen < CHANGES {
            let now = client.watch(count("a"), &seen).unwrap();
            assert!(now > seen, "{now} was told after {seen}");
            seen = now;
        }
    };
    let following: Vec<_> = (0..3)
        .map(|_| {
            let client = client.clone();
            thread::spawn(move || follow(client))
        })
        .collect();
    for change in 1..=CHANGES {
        assert_eq!(client.call(add("a")).unwrap(), change);
        if change % 20 == 0 {
            // Who waits on a server that stops is told so.
            let leader = servers.remove(leader(&servers));
            let address = leader.server_status().address;
            let mut waiting = leader.wait_until_async(more_than(CHANGES, "a"));
            let waiting = thread::spawn(move || waiting.wait(PATIENCE));
            thread::sleep(Duration::from_millis(100));
            leader.stop().unwrap();
            let error = waiting.join().unwrap().unwrap_err();
            assert!(
                matches!(&error, CallError::NotAccepted(refusal) if refusal.reason == RefusalReason::Stopped),
                "{error}"
            );
            drop(leader);
            let again = server(data.path(), &address).start(Words::default()).unwrap();
            servers.push(again.with_timeout(PATIENCE));
        }
    }
    following.into_iter().for_each(|thread| thread.join().unwrap());
}

#[test]
fn who_waits_in_vain_is_told_in_time_and_may_wait_again() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let short = Duration::from_millis(400);
    let server = server(data.path(), &address).start(Words::default()).unwrap().with_timeout(PATIENCE);
    server.call(add("a")).unwrap();
    let client = client([address]);
    // On a busy machine, the timeout may pass before the state was read at all.
    let [impatient_server, impatient_client] = [&*server, &*client].map(|group| group.with_timeout(short));
    wait_until("the client hears that nothing has changed", || {
        impatient_client.watch(count("a"), &1).unwrap_err() == CallError::WaitTimedOut
    });
    wait_until("the server says so too", || {
        impatient_server.wait_until(more_than(1, "a")).unwrap_err() == CallError::WaitTimedOut
    });
    assert_eq!(server.wait_until(more_than(0, "a")), Ok(1));
    // A command that changes something is not looked up.
    assert_eq!(client.watch(add("a"), &1), Err(CallError::NotReadOnly));
    assert_eq!(block_on(client.watch_async(count("a"), &0)), Ok(1));
}

#[test]
fn a_read_is_repeated_until_the_server_hears_a_leader() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let servers = addresses.each_ref().map(|address| {
        let server = server(data.path(), address).cluster(&addresses);
        // The node itself refuses a read sooner than the caller does.
        server.configure(|config| config.node.request_timeout = Some(Duration::from_secs(1)))
    });
    let [first, second] = start(servers).map(|server| server.unwrap().with_timeout(PATIENCE));
    first.call(add("a")).unwrap();
    drop(second);
    wait_until("the server has lost its leader", || first.status().unwrap().core.leader.is_none());

    let first = first.with_timeout(Duration::from_millis(1500));
    // On a busy machine, the timeout may pass while the last attempt is in progress.
    wait_until("the caller learns why there is no answer", || {
        let error = first.read(|words| words.0["a"]).unwrap_err();
        matches!(error, CallError::NotAccepted(refusal) if refusal.reason == RefusalReason::ReadTimeout)
    });
    let first = first.with_timeout(PATIENCE);
    thread::scope(|scope| {
        let reading = scope.spawn(|| first.read(|words| words.0["a"]));
        thread::sleep(Duration::from_millis(1500));
        assert!(!reading.is_finished(), "the read was given up");
        let _second = server(data.path(), &addresses[1]).start(Words::default()).unwrap();
        assert_eq!(reading.join().unwrap(), Ok(1));
    });
}

#[test]
fn many_who_wait_do_not_hold_up_a_busy_state() {
    const READERS: usize = 1_000;
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let (looks, begin) = (Arc::new(AtomicUsize::new(0)), Instant::now());
    let waiting: Vec<_> = (0..READERS)
        .map(|_| {
            let (looks, found) = (Arc::clone(&looks), more_than(2_999, "a"));
            let mut wait = server.wait_until_async(move |words: &Words| {
                looks.fetch_add(1, Ordering::Relaxed);
                found(words)
            });
            thread::Builder::new().stack_size(64 << 10).spawn(move || wait.wait(PATIENCE)).unwrap()
        })
        .collect();
    wait_until("all have looked", || looks.load(Ordering::Relaxed) >= READERS);
    // No more may be under way at a time.
    for _ in 0..3 {
        let calls: Vec<_> = (0..1_000).map(|_| server.call_async(add("a"))).collect();
        assert!(calls.into_iter().all(|call| block_on(call).is_ok()));
    }
    for thread in waiting {
        assert_eq!(thread.join().unwrap(), Ok(3_000));
    }
    // The first look, and then one in 25 milliseconds at most.
    let most = READERS * (2 + usize::try_from(begin.elapsed().as_millis()).unwrap() / 25);
    let looks = looks.load(Ordering::Relaxed);
    assert!(looks <= most, "{READERS} have looked {looks} times in {:?}", begin.elapsed());
}

#[test]
fn a_group_tells_of_changes_also_where_it_has_no_replica() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<4>());
    let servers = cluster(data.path(), &addresses);
    let start = |server: &Server<Words>| server.group("words").timeout(PATIENCE).start(Words::default());
    let groups: Vec<_> = servers.iter().map(|server| start(server).unwrap().with_timeout(PATIENCE)).collect();
    let replicas = || groups.iter().filter(|group| group.status().is_some()).count();
    wait_until("three of four servers have a replica", || replicas() == 3);
    thread::scope(|scope| {
        for group in &groups {
            scope.spawn(|| assert_eq!(group.wait_until(more_than(0, "a")), Ok(1)));
            scope.spawn(|| assert_eq!(group.watch(count("a"), &0), Ok(1)));
        }
        thread::sleep(Duration::from_millis(300));
        assert_eq!(groups[0].call(add("a")).unwrap(), 1);
    });
}
