//! Clients stay with their cluster, and follow only its successors.

use quorate::{Consistency::Sequential, Group, admin::Admin, recovery, typed::CallError};

use super::*;
use crate::tcp::support::proxy::Proxy;

/// Starts the only server of a cluster in the folder `name`.
fn alone(data: &Path, name: &str, address: &str) -> Server<Words> {
    let server = server_in(&data.join(name), address).start(Words::default()).unwrap().with_timeout(PATIENCE);
    group(&server, "orders").read(|_| ()).unwrap();
    server
}

fn group(server: &Server<Words>, name: &str) -> Group<Words> {
    server.group(name).start(Words::default()).unwrap().with_timeout(PATIENCE)
}

/// Takes a backup, and restores it into the folders with these names.
fn restore(server: &Server<Words>, data: &Path, names: &[&str]) {
    let path = data.join(format!("{}.backup", names[0]));
    server.admin().backup(&path).wait(PATIENCE).unwrap();
    for name in names {
        recovery::Backup::open(&path).unwrap().restore(data.join(name), |_| {}).unwrap();
    }
}

fn count(word: &str) -> Command {
    Command::Count(word.to_owned())
}

fn assert_names(error: &impl std::fmt::Display, clusters: [u64; 2]) {
    assert!(clusters.iter().all(|id| error.to_string().contains(&format!("{id:016x}"))), "{error}");
}

#[test]
fn no_request_reaches_a_new_cluster_at_the_same_address() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let old = alone(data.path(), "old", &address);
    let (client, admin) =
        (client([address.clone()]), Admin::builder([&address]).secret(secret()).timeout(PATIENCE).connect());
    assert_eq!((client.cluster_id(), client.call(add("a"))), (None, Ok(1)));
    admin.status().unwrap();
    let expected = old.cluster_id();
    assert_eq!([client.cluster_id(), admin.cluster_id()], [Some(expected); 2]);
    old.stop().unwrap();

    let new = alone(data.path(), "new", &address);
    let (other, found) = (super::client([address.clone()]), new.cluster_id());
    assert_eq!(other.call(add("b")), Ok(1));
    let given = Client::<Words>::builder([&address])
        .secret(secret())
        .cluster_id(expected)
        .timeout(PATIENCE)
        .connect();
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
    for error in results.map(Result::unwrap_err) {
        assert_names(&error, [expected, found]);
        assert!(!matches!(error, CallError::Unreachable(_)), "it does not wait for the timeout: {error}");
    }
    let operations = [admin.group("main").transfer("n1"), admin.backup(data.path().join("backup"))];
    let errors = operations.map(|mut operation| operation.wait(PATIENCE).unwrap_err());
    for error in errors.into_iter().chain([admin.status().unwrap_err(), admin.groups().unwrap_err()]) {
        assert_names(&error, [expected, found]);
    }
    assert_eq!(other.call(add("d")), Ok(1));
    assert_eq!(new.read(|words| words.0.keys().cloned().collect::<String>()).unwrap(), "bd");
}

#[test]
fn a_server_of_another_cluster_does_not_keep_a_client_from_its_own() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let (foreign, own) =
        (alone(data.path(), "foreign", &addresses[0]), alone(data.path(), "own", &addresses[1]));
    let builder = || Client::<Words>::builder(&addresses).secret(secret()).cluster_id(own.cluster_id());
    let [client, unused] = [(); 2].map(|()| builder().timeout(PATIENCE).connect());
    assert_eq!(client.call(add("a")), Ok(1));
    assert_eq!(client.group::<Words>("orders").call(add("a")), Ok(1));
    assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(1));

    // A client does not give up while its own server is down, whichever server it tries first.
    own.stop().unwrap();
    let mut queries = [&client, &unused].map(|client| client.query_async(count("a")));
    for query in &mut queries {
        wait_until("the client has tried both", || {
            let error = query.wait(Duration::from_millis(100)).unwrap_err();
            assert!(matches!(error, CallError::Unreachable(_)), "{error}");
            error.to_string().contains(&format!("{:016x}", foreign.cluster_id()))
        });
    }
    let _own = alone(data.path(), "own", &addresses[1]);
    assert_eq!(queries.map(|mut query| query.wait(PATIENCE)), [Ok(1), Ok(1)]);
    assert_eq!(foreign.read(|words| words.0.len()), Ok(0));
}

#[test]
fn a_client_follows_successors_but_not_their_siblings() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let (data, first) = (data.path(), alone(data.path(), "first", &address));
    let (client, admin) =
        (client([address.clone()]), Admin::builder([&address]).secret(secret()).timeout(PATIENCE).connect());
    let (orders, late) = (client.group::<Words>("orders"), client.group::<Words>("late"));
    assert_eq!((client.call(add("a")), orders.call(add("a"))), (Ok(1), Ok(1)));
    admin.status().unwrap();
    let staying = Client::<Words>::builder([&address])
        .secret(secret())
        .timeout(PATIENCE)
        .follow_restores(false)
        .connect();
    assert_eq!(staying.query(count("a")), Ok(1));
    restore(&first, data, &["second", "sibling"]);
    // All of this is lost. The client has seen an index that the logs of the successors do not reach.
    group(&first, "late");
    assert_eq!(late.call(add("a")), Ok(1));
    (2..=50).for_each(|count| assert_eq!(client.call(add("a")), Ok(count)));
    assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(50));
    let mut watch = client.watch_async(count("a"), &50);
    first.stop().unwrap();

    // The client is idle during the whole life of the second cluster.
    restore(&alone(data, "second", &address), data, &["third"]);
    let third = alone(data, "third", &address);
    group(&third, "late");
    assert_eq!(client.with_consistency(Sequential).query(count("a")), Ok(1));
    assert_eq!(watch.wait(PATIENCE), Ok(1));
    assert_names(&staying.query(count("a")).unwrap_err(), [first.cluster_id(), third.cluster_id()]);
    assert_eq!((client.call(add("a")), orders.call(add("a"))), (Ok(2), Ok(2)));
    let error = late.call(add("a")).unwrap_err();
    assert!(matches!(error, CallError::GroupRemoved), "{error}");
    admin.status().unwrap();
    assert_eq!([client.cluster_id(), admin.cluster_id()], [Some(third.cluster_id()); 2]);
    third.stop().unwrap();

    for name in ["sibling", "first"] {
        let other = alone(data, name, &address);
        assert_names(&client.call(add("a")).unwrap_err(), [third.cluster_id(), other.cluster_id()]);
    }
}

#[test]
fn a_client_that_has_seen_the_successor_leaves_its_open_connections_to_the_predecessor() {
    let (data, [old_address, new_address]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let old = alone(data.path(), "old", &old_address);
    restore(&old, data.path(), &["new"]);
    // The client's commands go to the old server's own address. A sequential read tries the given addresses.
    let proxy = Proxy::new(old_address.parse().unwrap());
    let client = client([proxy.address.to_string(), new_address.clone()]);
    assert_eq!(client.call(add("old")), Ok(1));
    proxy.cut();
    client.query(count("old")).unwrap();
    let mut watch = client.watch_async(count("a"), &0);
    let new = alone(data.path(), "new", &new_address);
    new.call(add("new")).unwrap();
    assert_eq!(client.with_consistency(Sequential).query(count("new")), Ok(1));

    old.call(add("a")).unwrap();
    assert_eq!(client.call(add("b")), Ok(1));
    assert_eq!(
        (old.read(|words| words.0.contains_key("b")), new.read(|words| words.0["b"])),
        (Ok(false), Ok(1))
    );
    assert!(watch.wait(Duration::from_millis(100)).is_err(), "only the old cluster has changed");
}

#[test]
fn a_server_without_a_replica_sends_nothing_to_another_cluster() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let start =
        |server: &Server<Words>| server.group("orders").on(&addresses[2..]).start(Words::default()).unwrap();
    let [orders, ..] = servers.each_ref().map(start);
    let orders = orders.with_timeout(Duration::from_millis(500));
    restore(&servers[2], data.path(), &["successor"]);
    servers[2].stop().unwrap();

    // Even a successor is another cluster for this server, because its other replicas stay in the old one.
    let successor = alone(data.path(), "successor", &addresses[2]);
    wait_until("the error names both clusters", || {
        let error = orders.call(add("a")).unwrap_err().to_string();
        [&servers[0], &successor]
            .iter()
            .all(|server| error.contains(&format!("{:016x}", server.cluster_id())))
    });
    assert_eq!(group(&successor, "orders").read(|words| words.0.len()), Ok(0));
}
