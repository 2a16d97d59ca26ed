//! Servers that found a cluster, and those that may not.

use std::{fs, net::TcpListener};

use super::*;
use crate::log::Log;

#[test]
fn three_servers_found_a_cluster_and_go_on_without_their_leader() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    for (count, server) in (1..).zip(&servers) {
        assert_eq!(server.call(add("a")).unwrap(), count, "any server will do");
    }
    let leading = leader(&servers);
    let lost = addresses[leading].clone();
    servers.remove(leading).stop().unwrap();
    assert_eq!(servers[0].call(add("a")).unwrap(), 4);
    assert_eq!(servers[1].read(|words| words.0["a"]).unwrap(), 4);

    // The list need not be given again.
    let again = server(data.path(), &lost).start(Words::default()).unwrap();
    wait_until("the server has what it missed", || {
        again
            .with_consistency(quorate::node::Consistency::Local)
            .read(|words| words.0.get("a").copied())
            .unwrap()
            == Some(4)
    });
}

#[test]
fn a_server_alone_is_a_cluster_and_keeps_its_state() {
    let data = tempfile::tempdir().unwrap();
    let open = || Server::open(data.path()).start(Words::default()).unwrap();
    assert_eq!(open().call(add("a")).unwrap(), 1);
    let server = open();
    assert_eq!(server.call(add("a")).unwrap(), 2);
    let second = Server::<Words>::open(data.path()).start(Words::default()).err().unwrap().to_string();
    assert!(second.starts_with("another process uses the directory"), "{second}");
}

/// What the server says that does not start like this.
fn refused(server: ServerBuilder<Words>) -> String {
    server.start(Words::default()).err().unwrap().to_string()
}

#[test]
fn lists_that_make_no_sense_are_refused_with_what_to_do() {
    let data = tempfile::tempdir().unwrap();
    let server = || server(data.path(), "127.0.0.1:7000");
    let twice = refused(server().cluster(["127.0.0.1:7000", "10.0.0.2:7000", "10.0.0.2:7000"]));
    assert!(twice.contains("names 10.0.0.2:7000 twice"), "{twice}");
    let absent = refused(server().cluster(["10.0.0.1:7000", "10.0.0.2:7000"]));
    assert!(absent.contains("does not contain 127.0.0.1:7000"), "{absent}");
    let everywhere = refused(server().listen("0.0.0.0:7000").cluster(["10.0.0.1:7000", "10.0.0.2:7000"]));
    assert!(everywhere.contains("`advertise`"), "{everywhere}");
    let nowhere = refused(Server::open(data.path()).join("10.0.0.1:7000"));
    assert!(nowhere.contains("`listen`"), "{nowhere}");
    let alone = refused(server().take_over());
    assert!(alone.contains("`join`"), "{alone}");
}

#[test]
fn a_port_in_use_and_a_name_that_does_not_resolve_are_named() {
    let data = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let error = refused(server(data.path(), &address));
    assert!(error.starts_with(&format!("cannot listen at {address}: ")), "{error}");
    let error = refused(server(data.path(), "no-such-host.invalid:7000"));
    assert!(error.contains("no-such-host.invalid:7000"), "{error}");
}

#[test]
fn initial_members_with_different_lists_are_both_told() {
    let (data, [one, two, three]) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let both = start([
        server(data.path(), &one).cluster([&one, &two, &three]),
        server(data.path(), &two).cluster([&one, &two]),
    ]);
    for error in both.map(|server| server.err().unwrap().to_string()) {
        assert!(error.contains("has another list"), "{error}");
    }
}

#[test]
fn an_initial_member_whose_directory_was_emptied_creates_no_second_cluster() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [one, _two, three] = cluster(data.path(), &addresses);
    one.call(add("a")).unwrap();
    three.stop().unwrap();
    let address = &addresses[2];
    fs::remove_dir_all(data.path().join(address.replace(':', "-"))).unwrap();

    let again = || server(data.path(), address).cluster(&addresses);
    let error = refused(again());
    assert!(error.contains("the directory of this server is new: start it with `join`"), "{error}");
    let error = refused(server(data.path(), address).join(&addresses[0]));
    assert!(error.contains("`take_over`"), "{error}");

    let replaced = again().take_over().start(Words::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!(replaced.status().unwrap().core.id.0, 4, "a new id");
    assert_eq!(replaced.call(add("a")).unwrap(), 2);
    wait_until("it has taken the place of the old one", || {
        let members = one.status().unwrap().core.membership;
        members.contains(quorate::NodeId(4)) && !members.contains(quorate::NodeId(3))
    });
}

#[test]
fn a_server_with_another_secret_is_told_at_once() {
    let (data, [one, two]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let _alone = server(data.path(), &one).start(Words::default()).unwrap();
    let other = || Secret::from_bytes("fedcba9876543210").unwrap();
    for stranger in [
        Server::open(data.path().join("1")).join(&one),
        Server::open(data.path().join("2")).cluster([&one, &two]),
    ] {
        let error = refused(stranger.listen(&two).secret(other()));
        assert!(error.contains(&one) && error.contains("secret"), "{error}");
    }
}

#[test]
fn without_a_secret_a_server_listens_where_no_stranger_can_call_it_unless_it_is_told_otherwise() {
    let data = tempfile::tempdir().unwrap();
    let open = |insecure| {
        let server = Server::<Words>::open(data.path()).listen("0.0.0.0:0").advertise("127.0.0.1:0");
        if insecure { server.insecure() } else { server }
    };
    let error = refused(open(false));
    assert!(error.contains("can be reached from other machines") && error.contains("secret"), "{error}");
    let log = Log::default();
    let server = open(true).logger(log.logger()).start(Words::default()).unwrap();
    assert!(log.count("because neither a secret nor TLS is set up") > 0, "{:#?}", log.lines());
    assert_eq!(server.call(add("a")).unwrap(), 1);
}

#[test]
fn a_server_waits_a_moment_for_an_address_that_is_being_closed() {
    let starts = || {
        let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
        let taken = TcpListener::bind(&address).unwrap();
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(400));
            drop(taken);
        });
        server(data.path(), &address).start(Words::default()).is_ok()
    };
    // A busy machine may need more than one attempt.
    assert!((0..10).any(|_| starts()));
}
