//! Tests that ordinary use reaches no hidden limit.

use quorate::internals::sessions::SessionOptions;

use super::*;

fn window() -> u64 {
    SessionOptions::default().window
}

#[test]
fn a_reply_that_nobody_collects_holds_up_no_later_command() {
    let data = tempfile::tempdir().unwrap();
    let addresses = free_addresses::<1>();
    let [server] = cluster(data.path(), &addresses);
    let client = client(addresses);
    let mut kept = [server.call_async(add("kept")), client.call_async(add("kept"))];
    for _ in 0..2 * window() / 64 {
        let both = |_| [server.call_async(add("later")), client.call_async(add("later"))];
        let calls: Vec<_> = (0..64).flat_map(both).collect();
        calls.into_iter().for_each(|mut call| assert!(call.wait(PATIENCE).unwrap() > 0));
    }
    let replies = kept.each_mut().map(|call| call.wait(PATIENCE).unwrap());
    assert!(replies == [1, 2] || replies == [2, 1], "{replies:?}");
}

/// The work is counted in entries of the log, because time depends on the machine.
#[test]
fn many_more_commands_than_the_window_are_each_sent_once() {
    let data = tempfile::tempdir().unwrap();
    let addresses = free_addresses::<1>();
    let [server] = cluster(data.path(), &addresses);
    let (client, count) = (client(addresses), 6 * window());
    let entries = || server.status().unwrap().core.last_index.0;
    let before = entries();
    let both = |_| [server.call_async(add("word")), client.call_async(add("word"))];
    let calls: Vec<_> = (0..count).flat_map(both).collect();
    // The last one first: it must not depend on the collection of the other replies.
    calls.into_iter().rev().for_each(|mut call| assert!(call.wait(PATIENCE).unwrap() > 0));
    assert_eq!(server.call(Command::Count("word".into())).unwrap(), 2 * count);
    wait_until("the status is up to date", || entries() >= before + 2 * count);
    assert!(entries() - before < 2 * count + window(), "{} entries", entries() - before);
}

#[test]
fn commands_that_nobody_waits_for_are_sent_again_when_the_leader_dies() {
    let data = tempfile::tempdir().unwrap();
    let addresses = free_addresses::<3>();
    let start_one = |address: &String| {
        server(data.path(), address)
            .cluster(&addresses)
            .configure(|config| config.node.stop_transfer_ticks = 0)
    };
    let mut servers: Vec<_> = start(addresses.each_ref().map(start_one)).map(Result::unwrap).into();
    let client = client(addresses.clone());
    client.call(add("first")).unwrap();
    let leader = servers.remove(leader(&servers));
    let mut kept: Vec<_> = (0..2 * window()).map(|_| client.call_async(add("kept"))).collect();
    leader.stop().unwrap();
    assert_eq!(client.call(add("later")).unwrap(), 1);
    wait_until("all commands are applied", || {
        client.query(Command::Count("kept".into())) == Ok(2 * window())
    });
    let mut replies: Vec<_> = kept.iter_mut().map(|call| call.wait(PATIENCE).unwrap()).collect();
    replies.sort_unstable();
    assert!(replies.into_iter().eq(1..=2 * window()), "each command has taken effect once");
}

#[test]
fn a_dropped_client_closes_its_sessions_and_does_not_wait_for_a_cluster_that_is_down() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let [server] = cluster(data.path(), &addresses);
    let group = server.group("words").start(Words::default()).unwrap();
    let open = |group: &quorate::Group<Words>| group.status().unwrap().session_usage.unwrap().sessions;
    let [leaving, staying] = [(); 2].map(|()| client(addresses.clone()));
    let named = leaving.group::<Words>("words");
    assert!([&*leaving, &named, &*staying].iter().all(|group| group.call(add("a")).is_ok()));
    wait_until("the sessions are open", || (open(&server), open(&group)) == (2, 1));
    drop(leaving);
    wait_until("one session is closed", || (open(&server), open(&group)) == (1, 1));
    drop(named);
    wait_until("the other one is closed", || open(&group) == 0);
    server.stop().unwrap();
    // Now the address accepts connections, but never answers.
    let _silent = TcpListener::bind(&addresses[0]);
    drop(staying);
}
