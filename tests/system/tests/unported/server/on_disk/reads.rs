//! Slow reads run in the background, for states on disk and in memory.

use crossbeam_channel::{bounded, unbounded};

use super::*;
use crate::server::client::liveness::{release, runs};

/// Blocks a closure on the server and a query of a client, and writes meanwhile. `word` must begin with `slow`, and
/// belong to this test alone.
fn writes_do_not_wait_for_reads<S>(local: &Group<S>, remote: &Group<S>, word: &str)
where
    S: State<Command = Command, Reply = u64, View = Words>,
{
    assert_eq!(remote.call(add("word")), Ok(1));
    let ((begun, has_begun), (end, may_end)) = (bounded(1), bounded::<()>(0));
    let mut closure = local.read_async(move |words| {
        begun.send(()).unwrap();
        let _ended = may_end.recv();
        count(words)
    });
    let mut query = remote.query_async(Command::Count(word.to_owned()));
    has_begun.recv_timeout(PATIENCE).unwrap();
    wait_until("the query has begun", || runs(word) == 1);
    for written in 2..=20 {
        assert_eq!(remote.call(add("word")), Ok(written));
        assert_eq!(local.read(count), Ok(written), "a later read sees the write");
    }
    drop(end);
    release(word);
    assert_eq!(closure.wait(PATIENCE), Ok(1), "the view has not changed");
    assert_eq!((query.wait(PATIENCE), runs(word)), (Ok(0), 1));
}

#[test]
fn writes_do_not_wait_for_reads_of_a_state_on_disk() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = start(builder(data.path(), &address));
    let client = Client::<OnDisk<Book>>::builder([address]).secret(secret()).timeout(PATIENCE).connect();
    writes_do_not_wait_for_reads(&server, &client, "slow on disk");
}

#[test]
fn writes_do_not_wait_for_background_reads_of_a_state_in_memory() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = server(data.path(), &address).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let client = client([address]);
    writes_do_not_wait_for_reads(
        &server.with_background_reads(),
        &client.with_background_reads(),
        "slow in memory",
    );
}

#[test]
fn reads_wait_for_one_of_sixteen_threads_and_take_their_views_only_then() {
    let data = tempfile::tempdir().unwrap();
    let server = start(Server::open(data.path()));
    assert_eq!(server.call(add("word")), Ok(1));
    let ((begun, has_begun), (end, may_end)) = (unbounded(), bounded::<()>(0));
    let read = |_| {
        let (begun, may_end) = (begun.clone(), may_end.clone());
        server.read_async(move |words| {
            begun.send(()).unwrap();
            let _ended = may_end.recv();
            count(words)
        })
    };
    let mut reads: Vec<_> = (0..40).map(read).collect();
    (0..16).for_each(|_| has_begun.recv_timeout(PATIENCE).unwrap());
    wait_until("all reads have reached the state", || server.status().unwrap().waiting_queries == 0);
    assert_eq!(server.call(add("word")), Ok(2));
    assert!(has_begun.is_empty());
    drop(end);
    // The last one comes first, because a read must not depend on its caller waiting for it.
    let seen: Vec<_> = reads.iter_mut().rev().map(|read| read.wait(PATIENCE).unwrap()).collect();
    assert_eq!(seen.iter().filter(|count| **count == 1).count(), 16, "{seen:?}");
}

#[test]
fn a_read_that_panics_in_the_background_ends_only_itself() {
    let data = tempfile::tempdir().unwrap();
    let server = start(Server::open(data.path()));
    assert!(
        thread::scope(|scope| scope.spawn(|| server.read(count)).join()).is_err(),
        "there is no such word"
    );
    assert_eq!(server.call(add("word")), Ok(1));
    assert_eq!(server.read(count), Ok(1));
}
