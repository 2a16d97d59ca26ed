//! Tests that ordinary use reaches no hidden limit.

use quorate::{
    sessions::{SessionError, SessionOptions},
    typed::CallError,
};

use super::*;
use crate::log::Log;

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
    let entries = || server.status().core.last_index.0;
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
fn the_budget_of_keys_warns_early_and_is_raised_while_the_server_runs() {
    let (data, log) = (tempfile::tempdir().unwrap(), Log::default());
    let start = || {
        let server = Server::open(data.path()).logger(log.logger()).timeout(PATIENCE);
        server.start(Words::default()).unwrap().with_timeout(PATIENCE)
    };
    let pay = |server: &Server<Words>, order: u8| server.call_once([order], add("paid"));
    let server = start();
    // Each of these keys is charged 385 bytes, and the keys get seven eighths of the budget.
    server.set_session_budget(4 * 385 / 7 * 8).unwrap();
    (1..=3).for_each(|order| assert_eq!(pay(&server, order), Ok(order.into())));
    wait_until("the server warns", || log.count("uses 75 % of the budget") > 0);
    wait_until("the status warns", || server.status().to_string().contains("75 % of the budget"));
    wait_until("the metrics show the keys", || {
        let metrics = server.metrics().render();
        let value = |name| metrics.lines().find(|line| line.starts_with(name))?.split(' ').next_back();
        (value("quorate_keys"), value("quorate_key_bytes")) == (Some("3"), Some("1155"))
    });

    assert_eq!(pay(&server, 4), Ok(4));
    server.stop().unwrap();
    let server = start();
    assert_eq!(pay(&server, 5), Err(CallError::Key(SessionError::TooManyKeys)));
    assert_eq!(pay(&server, 1), Ok(1));
    server.set_session_budget(1 << 20).unwrap();
    assert_eq!(pay(&server, 5), Ok(5));
    wait_until("the warning has ended", || !server.status().to_string().contains("keys"));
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
