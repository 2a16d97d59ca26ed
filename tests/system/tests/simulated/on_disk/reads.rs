//! Tests background reads of on-disk and in-memory state machines.

use quorate::{Group, state::State};
use quorate_simulator::os;

use super::*;

/// Like [`written`], but waits while the word `slow` is held.
fn written_slowly(words: &Words) -> u64 {
    words.query(count("slow"));
    written(words)
}

/// Blocks a closure on the server and a query of a client, and writes meanwhile.
fn writes_do_not_wait_for_reads<S>(local: &Group<S>, remote: &Group<S>)
where
    S: State<Command = Command, Reply = u64, Query = Query, Answer = u64, View = Words>,
{
    assert_eq!(remote.call(add("word")), Ok(1));
    let hold = Hold::new("slow");
    let (mut closure, mut query) = (local.read_async(written_slowly), remote.query_async(count("slow")));
    wait_until("both have begun", || hold.calls() == 2);
    for expected in 2..=20 {
        assert_eq!(remote.call(add("word")), Ok(expected));
        assert_eq!(local.read(written), Ok(expected), "a later read sees the write");
    }
    assert_eq!(hold.calls(), 2, "the query was not repeated");
    drop(hold);
    assert_eq!(closure.wait(TIMEOUT), Ok(1), "the view has not changed");
    assert_eq!(query.wait(TIMEOUT), Ok(0));
}

#[test]
fn on_disk_reads_do_not_block_writes() {
    simulate(|| {
        let [address] = addresses();
        writes_do_not_wait_for_reads(&start(builder(&address)), &client::<OnDisk<Book>>(&[&address]));
    });
}

#[test]
fn in_memory_background_reads_do_not_block_writes() {
    simulate(|| {
        let [address] = addresses();
        let server = server(&address).start(Words::default()).unwrap();
        let client = client::<Words>(&[address]);
        writes_do_not_wait_for_reads(&server.with_background_reads(), &client.with_background_reads());
    });
}

#[test]
fn reads_take_their_views_when_one_of_sixteen_threads_is_free() {
    simulate(|| {
        let server = start(lone_server());
        assert_eq!(server.call(add("word")), Ok(1));
        let hold = Hold::new("slow");
        let mut reads: Vec<_> = (0..40).map(|_| server.read_async(written_slowly)).collect();
        wait_until("sixteen reads have begun", || hold.calls() == 16);
        wait_until("all reads have reached the state", || server.status().unwrap().waiting_queries == 0);
        assert_eq!(server.call(add("word")), Ok(2));
        assert_eq!(hold.calls(), 16);
        drop(hold);
        // The last one comes first, because a read must not depend on its caller waiting for it.
        let seen: Vec<_> = reads.iter_mut().rev().map(|read| read.wait(TIMEOUT).unwrap()).collect();
        assert_eq!(seen.iter().filter(|count| **count == 1).count(), 16, "{seen:?}");
    });
}

#[test]
fn background_read_panic_is_isolated() {
    simulate_with_panics(|| {
        let server = start(lone_server());
        let reader = server.clone();
        assert!(os::spawn("reader", move || reader.read(written)).join().is_none(), "there is no such word");
        assert_eq!(server.call(add("word")), Ok(1));
        assert_eq!(server.read(written), Ok(1));
    });
}

#[test]
fn closure_waits_while_its_replica_restarts_but_fails_at_once_without_one() {
    simulate(|| {
        let addresses = addresses();
        let servers = cluster(&addresses);
        servers[0].call(add("word")).unwrap();
        let hold = Step::Open.hold(&directory(&addresses[0]));
        let replica = admin(&addresses).group("main").replica(&addresses[0]);
        let mut rebuild = replica.rebuild_from(&addresses[1]);
        wait_until("the replica starts again", || hold.calls() > 0);
        let mut read = servers[0].read_async(written);
        assert_contains(&read.wait(SECOND).unwrap_err(), "this server's replica is not running");
        assert_eq!(servers[0].query(count("word")), Ok(1), "another server answers a query");
        drop(hold);
        assert_eq!(read.wait(TIMEOUT), Ok(1));
        rebuild.wait(TIMEOUT).unwrap();

        let start =
            |server: &Server<_>| server.group("far").on([&addresses[1]]).start(OnDisk::new(Book::open));
        let (_near, far) = (start(&servers[1]).unwrap(), start(&servers[0]).unwrap());
        let error = takes(Duration::ZERO..SECOND, || far.read(written)).unwrap_err();
        assert_contains(&error, "without a replica");
    });
}
