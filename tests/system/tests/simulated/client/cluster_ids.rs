//! Tests that a client is pinned to its cluster, even if another one was restored from it.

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
fn restored_cluster_needs_a_new_client() {
    simulate(|| {
        let first = alone("/first", ADDRESS);
        let (old, admin) = (client::<Words>(&[ADDRESS]), admin(&[ADDRESS]));
        assert_eq!(old.call(add("a")), Ok(1));
        admin.status().unwrap();
        restore(&first, &["/second"]);
        let mut watch = old.watch_async(count("a"), &1);
        first.stop().unwrap();

        let second = alone("/second", ADDRESS);
        let errors = [old.call(add("a")), old.query(count("a")), watch.wait(TIMEOUT)].map(Result::unwrap_err);
        for error in errors {
            assert!(matches!(error, CallError::OtherCluster { .. }), "{error}");
            assert_names(&error, [first.cluster_id(), second.cluster_id()]);
            assert_contains(&error, "restored, which needs a new client");
        }
        assert_contains(&admin.status().unwrap_err(), "restored, which needs a new client");
        assert_eq!(old.cluster_id(), Some(first.cluster_id()));
        assert_eq!(client::<Words>(&[ADDRESS]).call(add("a")), Ok(2));
    });
}

#[test]
fn slow_command_does_not_move_the_client_to_a_backup_test() {
    simulate(|| {
        let [own, spare] = addresses();
        let production = alone("/production", &own);
        let client = client::<Words>(&[&own, &spare]);
        assert_eq!(client.call(add("a")), Ok(1));
        restore(&production, &["/test"]);
        let test = alone("/test", &spare);

        // While a request is overdue, the client probes all its addresses.
        let hold = Hold::new("a");
        let mut slow = client.call_async(add("a"));
        sleep(2 * SECOND);
        drop(hold);
        assert_eq!((slow.wait(TIMEOUT), client.call(add("a"))), (Ok(2), Ok(3)));
        assert_eq!((production.query(count("a")), test.query(count("a"))), (Ok(3), Ok(1)));
        assert_eq!(client.cluster_id(), Some(production.cluster_id()));
    });
}

/// Counts orders, each of which has an idempotency key.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Orders(Vec<String>);

impl quorate::Replicated for Orders {
    type Command = String;
    type Reply = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, key: String) -> usize {
        Hold::wait(&key);
        if !self.0.contains(&key) {
            self.0.push(key);
        }
        self.0.len()
    }

    fn query(&self, (): ()) {}
}

#[test]
fn unknown_command_is_retried_across_a_restore_with_its_idempotency_key() {
    simulate(|| {
        let address = ON_MACHINES[0];
        let machine = machine(1);
        let first = start_on_machine::<Orders>(&machine, |builder| builder).join().unwrap().unwrap();
        let old = client::<Orders>(&[address]);
        assert_eq!(old.call("saved".to_owned()), Ok(1));
        first.run(|server| server.admin().backup("/backup").wait(TIMEOUT)).unwrap();
        let hold = Hold::new("lost");
        let mut lost = old.call_async("lost".to_owned());
        wait_until("the command has arrived", || hold.calls() > 0);
        first.process.kill();
        drop(hold);

        let restore = move || {
            lose_directory(&directory(address));
            Backup::open("/backup").unwrap().restore(directory(address), |_| {}).unwrap();
        };
        machine.start_process("restore").spawn("main", restore).join().unwrap();
        let _second = start_on_machine::<Orders>(&machine, |builder| builder).join().unwrap().unwrap();
        assert!(matches!(lost.wait(TIMEOUT), Err(CallError::Unknown(_))));
        let new = client::<Orders>(&[address]);
        assert_eq!(["saved", "lost", "lost"].map(|key| new.call(key.to_owned())), [Ok(1), Ok(2), Ok(2)]);
    });
}

#[test]
fn status_lists_addresses_of_different_clusters() {
    simulate(|| {
        let addresses = ["127.0.1.1:7000", "127.0.1.2:7000", "127.0.1.3:7000"];
        let servers = addresses.map(|address| start_one(server(address)));
        os().set_dns_record("service", &[1, 2, 3].map(|number| [127, 0, 1, number].into()));
        for admin in [admin(&addresses), admin(&["service:7000"])] {
            // The second status starts from what the first one has learned.
            for _ in 0..2 {
                let problems = admin.status().unwrap().health.problems;
                for (address, server) in addresses.iter().zip(&servers) {
                    assert_contains(
                        &problems[0],
                        &format!("{address} is in cluster {:016x}", server.cluster_id()),
                    );
                }
            }
        }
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
