//! Tests that a client is pinned to its cluster and follows only clusters restored from it.

use std::path::Path;

use quorate::{Consistency::Sequential, client::ClientBuilder, recovery::Backup};

use super::*;

/// Starts the only server of a cluster, with the group `orders`.
fn alone(directory: &str, address: &str) -> Server<Words> {
    let server = server_in(Path::new(directory), address).start(Words::default()).unwrap();
    start_on(&server, "orders").read(|_| ()).unwrap();
    server
}

fn builder(addresses: &[&str]) -> ClientBuilder<Client<Words>> {
    Client::builder(addresses.iter().copied()).secret(secret())
}

/// Takes a backup, and restores it into these directories.
fn restore(server: &Server<Words>, directories: &[&str]) {
    let path = format!("{}.backup", directories[0]);
    server.admin().backup(&path).wait(TIMEOUT).unwrap();
    for directory in directories {
        Backup::open(&path).unwrap().restore(directory, |_| {}).unwrap();
    }
}

fn assert_names(error: &impl std::fmt::Display, clusters: [u64; 2]) {
    assert!(clusters.iter().all(|id| error.to_string().contains(&format!("{id:016x}"))), "{error}");
}

#[test]
fn no_request_reaches_a_new_cluster_at_the_same_address() {
    simulate(|| {
        let old = alone("/old", ADDRESS);
        let (client, admin) = (client::<Words>(&[ADDRESS]), admin(&[ADDRESS]));
        assert_eq!((client.cluster_id(), client.call(add("a"))), (None, Ok(1)));
        admin.status().unwrap();
        let expected = old.cluster_id();
        assert_eq!([client.cluster_id(), admin.cluster_id()], [Some(expected); 2]);
        old.stop().unwrap();

        let new = alone("/new", ADDRESS);
        let (other, found) = (builder(&[ADDRESS]).build(), new.cluster_id());
        assert_eq!(other.call(add("b")), Ok(1));
        let given = builder(&[ADDRESS]).cluster_id(expected).build();
        let begin = Instant::now();
        // Most of these open their first connection only now.
        let results = [
            client.call(add("c")),
            client.query(count("b")),
            client.with_consistency(Sequential).query(count("b")),
            client.watch(count("b"), &0),
            client.read(|_| 0),
            client.group::<Words>("orders").call(add("c")),
            given.call(add("c")),
        ];
        assert!(begin.elapsed() < 5 * MILLISECOND, "none waits for its timeout");
        results.map(Result::unwrap_err).iter().for_each(|error| assert_names(error, [expected, found]));
        let operations = [admin.group("main").transfer("n1"), admin.backup("/backup")];
        let errors = operations.map(|mut operation| operation.wait(TIMEOUT).unwrap_err());
        for error in errors.into_iter().chain([admin.status().unwrap_err(), admin.groups().unwrap_err()]) {
            assert_names(&error, [expected, found]);
        }
        assert_eq!(other.call(add("d")), Ok(1));
        assert_eq!(new.read(|words| words.counts.keys().cloned().collect::<String>()).unwrap(), "bd");
    });
}

#[test]
fn client_skips_server_of_another_cluster() {
    simulate(|| {
        let addresses = addresses::<2>();
        let (foreign, own) = (alone("/foreign", &addresses[0]), alone("/own", &addresses[1]));
        let [client, unused] =
            [(); 2].map(|()| builder(&[&addresses[0], &addresses[1]]).cluster_id(own.cluster_id()).build());
        assert_eq!(client.call(add("a")), Ok(1));
        assert_eq!(client.group::<Words>("orders").call(add("a")), Ok(1));
        assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(1));

        // A client does not give up while its own server is down, whichever server it tries first.
        own.stop().unwrap();
        let mut queries = [&client, &unused].map(|client| client.query_async(count("a")));
        for query in &mut queries {
            let error = takes_ms(100..101, || query.wait(100 * MILLISECOND).unwrap_err());
            assert!(matches!(error, CallError::Unreachable(_)), "{error}");
            assert_names(&error, [own.cluster_id(), foreign.cluster_id()]);
        }
        let _own = alone("/own", &addresses[1]);
        assert_eq!(queries.map(|mut query| query.wait(TIMEOUT)), [Ok(1), Ok(1)]);
        assert_eq!(foreign.read(|words| words.counts.len()), Ok(0));
    });
}

#[test]
fn client_follows_successors_but_not_their_siblings() {
    simulate(|| {
        let first = alone("/first", ADDRESS);
        let (client, admin) = (client::<Words>(&[ADDRESS]), admin(&[ADDRESS]));
        let (orders, late) = (client.group::<Words>("orders"), client.group::<Words>("late"));
        assert_eq!((client.call(add("a")), orders.call(add("a"))), (Ok(1), Ok(1)));
        admin.status().unwrap();
        let staying = builder(&[ADDRESS]).follow_restores(false).build();
        assert_eq!(staying.query(count("a")), Ok(1));
        restore(&first, &["/second", "/sibling"]);
        // All of this is lost. The client has seen an index that the logs of the successors do not reach.
        start_on(&first, "late");
        assert_eq!(late.call(add("a")), Ok(1));
        (2..=50).for_each(|count| assert_eq!(client.call(add("a")), Ok(count)));
        assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(50));
        let mut watch = client.watch_async(count("a"), &50);
        first.stop().unwrap();

        // The client is idle during the whole life of the second cluster.
        restore(&alone("/second", ADDRESS), &["/third"]);
        let third = alone("/third", ADDRESS);
        start_on(&third, "late");
        assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(1));
        assert_eq!(watch.wait(TIMEOUT), Ok(1));
        assert_names(&staying.query(count("a")).unwrap_err(), [first.cluster_id(), third.cluster_id()]);
        assert_eq!((client.call(add("a")), orders.call(add("a"))), (Ok(2), Ok(2)));
        assert_eq!(late.call(add("a")), Err(CallError::GroupRemoved));
        admin.status().unwrap();
        assert_eq!([client.cluster_id(), admin.cluster_id()], [Some(third.cluster_id()); 2]);
        third.stop().unwrap();

        for directory in ["/sibling", "/first"] {
            let other = alone(directory, ADDRESS);
            assert_names(&client.call(add("a")).unwrap_err(), [third.cluster_id(), other.cluster_id()]);
        }
    });
}

#[test]
fn client_that_has_seen_the_successor_leaves_the_predecessor() {
    simulate(|| {
        let [old_address, learner_address, new_address] = addresses();
        drop(alone("/old", &old_address));
        let old = start_one(server_in("/old".as_ref(), &old_address).join(&learner_address));
        start_on(&old, "orders");
        restore(&old, &["/new"]);
        // The client's commands go to the leader, whose address it learns. A sequential read tries the given addresses.
        let learner = server(&learner_address).join(&old_address).learner().start(Words::default()).unwrap();
        wait_for_read_replica(&old, &learner_address);
        let client = client::<Words>(&[&learner_address, &new_address]);
        assert_eq!(client.call(add("old")), Ok(1));
        learner.stop().unwrap();
        client.query(count("old")).unwrap();
        let mut watch = client.watch_async(count("a"), &0);
        let new = alone("/new", &new_address);
        new.call(add("new")).unwrap();
        assert_eq!(client.with_consistency(Sequential).query(count("new")), Ok(1));

        old.call(add("a")).unwrap();
        assert_eq!(client.call(add("b")), Ok(1));
        assert_eq!(old.read(|words| words.counts.contains_key("b")), Ok(false));
        assert_eq!(new.read(|words| words.counts["b"]), Ok(1));
        assert!(watch.wait(SECOND).is_err(), "only the old cluster has changed");
    });
}

#[test]
fn server_without_a_replica_sends_nothing_to_another_cluster() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let place = |server: &Server<Words>| server.group("orders").on(&addresses[2..]);
        let [orders, ..] = servers.each_ref().map(|server| place(server).start(Words::default()).unwrap());
        restore(&servers[2], &["/successor"]);
        servers[2].stop().unwrap();

        // Even a successor is another cluster for this server, because its other replicas stay in the old one.
        let successor = alone("/successor", &addresses[2]);
        let error = orders.with_timeout(SECOND).call(add("a")).unwrap_err();
        assert_names(&error, [servers[0].cluster_id(), successor.cluster_id()]);
        assert_eq!(start_on(&successor, "orders").read(|words| words.counts.len()), Ok(0));
    });
}
