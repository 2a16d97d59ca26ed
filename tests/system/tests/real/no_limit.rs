//! Tests that `Duration::MAX` disables a timeout, even when it is passed to real sockets and timers.

use std::time::Duration;

use quorate::{Consistency::Sequential, ServerBuilder, server::ServerError};

use crate::support::*;

const MAX: Duration = Duration::MAX;

fn without_limits(builder: ServerBuilder<Words>) -> ServerBuilder<Words> {
    builder.timeout(MAX).configure(|config| config.tcp.timeout = MAX)
}

#[test]
fn all_apis_accept_infinite_timeouts() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), real_addresses());
    let open = |name, address| without_limits(server_in(&data.path().join(name), address));
    drop(open("one", &first).start(Words::default()).unwrap());
    let one = open("one", &first).join(&second).start(Words::default()).unwrap().with_timeout(MAX);
    assert_eq!((one.call(add("a")), one.call(add("a"))), (Ok(1), Ok(2)));
    assert_eq!(one.call_async(add("a")).wait(MAX), Ok(3));
    assert_eq!((one.read(|_| 1), one.read_async(|_| 1).wait(MAX)), (Ok(1), Ok(1)));
    assert_eq!((one.wait_until(|_| Some(1)), one.wait_until_async(|_| Some(1)).wait(MAX)), (Ok(1), Ok(1)));

    let two = open("two", &second).join(&first).start(Words::default()).unwrap().with_timeout(MAX);
    for server in [&one, &two] {
        let group = server.group("orders").on([&first]).timeout(MAX).start(Words::default()).unwrap();
        let group = group.with_timeout(MAX);
        let added = group.call(add("a"));
        assert_eq!([group.query(count("a")), group.watch(count("a"), &0)], [added.clone(), added]);
        assert_eq!(group.read(|_| 1), Ok(1));
        let has_replica = server.id() == one.id();
        assert_eq!(group.wait_until(|_| Some(1)).is_ok(), has_replica);
    }

    let client = client::<Words>(&[&first]).with_timeout(MAX);
    assert_eq!((client.call(add("a")), client.call(add("a"))), (Ok(4), Ok(5)));
    let reads = [
        client.query(count("a")),
        client.with_consistency(Sequential).query(count("a")),
        client.watch(count("a"), &0),
        client.query_async(count("a")).wait(MAX),
        client.read(|words| words.counts["a"]),
    ];
    assert_eq!(reads, [const { Ok(5) }; 5]);

    let admin = admin(&[&first]).with_timeout(MAX);
    assert_eq!((admin.status().unwrap().servers.len(), admin.groups().unwrap().len()), (2, 1));
    admin.group("orders").status().unwrap();
    admin.group("main").transfer(&second).wait(MAX).unwrap();
    admin.backup(data.path().join("backup")).wait(MAX).unwrap();
    [two, one].iter().for_each(|server| server.stop().unwrap());
}

#[test]
fn server_accepts_infinite_tick() {
    let (data, [address, absent]) = (tempfile::tempdir().unwrap(), real_addresses());
    let open = |name, address| without_limits(server_in(&data.path().join(name), address));
    let builder = open("one", &address).configure(|config| config.node.tick = MAX);
    let server = builder.start(Words::default()).unwrap().with_timeout(REAL_TIMEOUT);
    assert_eq!(server.call(add("a")), Ok(1));
    server.stop().unwrap();

    let initial_member = open("two", &absent).cluster([&address, &absent]);
    let error = initial_member.timeout(Duration::ZERO).start(Words::default()).map(drop).unwrap_err();
    assert!(matches!(error, ServerError::TimedOut { .. }), "{error}");
}
