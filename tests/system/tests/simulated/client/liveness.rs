//! Tests that clients detect dead servers without mistaking slow servers for dead ones.

use quorate::server::ServerConfig;
use quorate_simulator::os::{Link, Process, net::TcpListener};

use super::{costly::*, *};

/// Longer than a client waits for a server that is silent.
const SLOW: Cost = Cost::Millis(4_000);

/// Sends five requests a second through the client, until the test ends.
fn keep_sending(client: &Client<Words>) {
    // These reads are not held back for a batch.
    let reader = client.with_background_reads();
    Process::current().spawn("sender", move || {
        loop {
            drop(reader.query_async(count("other")));
            sleep(SECOND / 5);
        }
    });
}

/// There is no other server, so only three seconds of silence on the connection show that it is dead.
#[test]
fn busy_client_detects_dead_connection() {
    simulate(|| {
        let _server = start_on_machine::<Words>(&machine(1), |builder| builder).join().unwrap().unwrap();
        let client = client::<Words>(&ON_MACHINES[..1]);
        assert_eq!(client.call(add("a")), Ok(1));
        // All later bytes of this connection wait behind those of the command. A new connection works.
        os().set_default_link(Link {
            min_latency: 600 * SECOND,
            max_latency: 600 * SECOND,
            ..Link::default()
        });
        let mut call = client.call_async(add("a"));
        os().set_default_link(Link::default());
        keep_sending(&client);
        assert_eq!(takes_ms(3_000..3_300, || call.wait(TIMEOUT)), Ok(2));
    });
}

#[test]
fn busy_client_fails_over_from_partitioned_leader() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let client = client::<Words>(&ON_MACHINES);
        admin(&ON_MACHINES).group("main").transfer(ON_MACHINES[0]).wait(TIMEOUT).unwrap();
        assert_eq!(client.call(add("a")), Ok(1));
        let [old, second, third] = servers.each_ref().map(|server| server.process.machine().host());
        for other in [second, third, Process::current().machine().host()] {
            os().block(old, other);
            os().block(other, old);
        }
        let (mut call, mut query) = (client.call_async(add("a")), client.query_async(count("b")));
        keep_sending(&client);
        wait_until("another server leads", || servers[1..].iter().any(|server| server.run(leads)));
        // A command follows the new leader at once. A read leaves when the old one has also been silent for a second.
        assert_eq!(takes_ms(0..50, || call.wait(TIMEOUT)), Ok(2));
        assert_eq!(takes_ms(0..800, || query.wait(TIMEOUT)), Ok(0));
    });
}

#[test]
fn unresponsive_server_causes_failover_or_timeout() {
    simulate(|| {
        let listener = TcpListener::bind(ADDRESS).unwrap();
        Process::current().spawn("silent", move || Vec::from_iter((0..100).map(|_| raw::accept(&listener))));
        let client = Client::<Words>::new([ADDRESS]).with_timeout(SECOND);
        let error = takes_ms(1_000..1_001, || client.call(add("a")).unwrap_err());
        assert!(error == CallError::TimedOut && error.may_have_taken_effect(), "{error}");

        let [address] = addresses();
        let _server = insecure_server(&address).start(Words::default()).unwrap();
        let client = Client::<Words>::new([ADDRESS, &address]);
        // The client checks its server four times a second.
        assert_eq!(takes_ms(250..270, || client.call(add("a"))), Ok(1));
        assert_eq!(takes_ms(0..1, || client.query(count("a"))), Ok(1));
    });
}

/// The second server is not among the given ones, so it is asked after the silent one has used up the timeout.
#[test]
fn admin_status_tolerates_unresponsive_server() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        servers[0].call(add("a")).unwrap();
        let _silent = TcpListener::bind(ADDRESS).unwrap();
        let admin = admin(&[addresses[0].as_str(), ADDRESS]).with_timeout(SECOND);
        assert_eq!(takes_ms(1_000..1_002, || admin.status().unwrap()).servers.len(), 2);
    });
}

/// The read blocks the leader's state machine, so another server takes over. The old one still sends pongs.
#[test]
fn slow_read_stays_with_its_server_while_other_requests_move_on() {
    simulate(|| {
        let (addresses, state) = (addresses::<3>(), Costly::default());
        let servers = state.cluster(&addresses);
        let old = leader(&servers);
        let new_client = || client::<Costly>(&[0, 1, 2].map(|step| &addresses[(old + step) % 3]));
        let shared = new_client();
        assert_eq!(shared.call(Cost::Free).unwrap().commands, 1);
        let slow = shared.clone();
        let slow = spawn(move || takes_ms(9_000..9_001, || slow.query(Cost::Millis(9_000))));
        wait_until("the read has begun", || state.runs() > 0);

        takes_ms(0..8_000, || {
            assert_eq!(shared.call(Cost::Free).unwrap().commands, 2);
            // These reads go to the old leader first, which never begins them.
            let watcher = new_client();
            let watch = spawn(move || watcher.watch(Cost::Free, &Receipt::default()));
            assert_eq!([new_client().query(Cost::Free), watch()].map(|it| it.unwrap().commands), [2, 2]);
        });
        assert_eq!((slow().unwrap().commands, state.runs()), (1, 1));
    });
}

/// The server refuses the reads in its window with a timeout, and then the others as busy.
#[test]
fn local_reads_fail_over_from_blocked_state_machine() {
    simulate(|| {
        let (addresses, state) = (addresses::<3>(), Costly::default());
        let _servers = state.cluster(&addresses);
        let client = client::<Costly>(&addresses).with_consistency(quorate::Consistency::Local);
        let mut slow = client.query_async(Cost::Millis(20_000));
        wait_until("the read has begun", || state.runs() > 0);
        let reads: [_; 200] = std::array::from_fn(|_| {
            let client = client.clone();
            spawn(move || client.query(Cost::Free))
        });
        takes_ms(3_000..4_000, || reads.map(|read| read().unwrap()));
        slow.wait(20 * SECOND).unwrap();
    });
}

/// The server's own reads fill its queue, so that it refuses those of the client at once.
#[test]
fn local_reads_fail_over_only_if_server_stays_busy() {
    simulate(|| {
        let (addresses, state) = (addresses::<3>(), Costly::default());
        let servers = state.cluster(&addresses);
        let own = servers[0].with_consistency(quorate::Consistency::Local);
        let client = client::<Costly>(&addresses).with_consistency(quorate::Consistency::Local);
        let capacity = quorate::node::Options::default().max_pending_requests;
        for (blocked, expected) in [(2_000, 1_900..2_600), (2_000, 1_900..2_600), (20_000, 3_000..4_000)] {
            let mut slow = own.query_async(Cost::Millis(blocked));
            let _queued: Vec<_> = (0..capacity).map(|_| own.query_async(Cost::Free)).collect();
            takes_ms(expected, || client.query(Cost::Free).unwrap());
            slow.wait(20 * SECOND).unwrap();
        }
    });
}

#[test]
fn pipelined_reads_fail_over_without_backoff() {
    simulate(|| {
        let (addresses, state) = (addresses::<3>(), Costly::default());
        let _servers = state.cluster(&addresses);
        let client = client::<Costly>(&addresses).with_consistency(quorate::Consistency::Local);
        let mut slow = client.query_async(Cost::Millis(20_000));
        wait_until("the read has begun", || state.runs() > 0);
        let reads: [_; 200] = std::array::from_fn(|_| client.query_async(Cost::Free));
        takes_ms(3_000..4_000, || reads.map(|mut read| read.wait(TIMEOUT).unwrap()));
        slow.wait(20 * SECOND).unwrap();
    });
}

/// The query that hangs keeps its room in the window, so that a full batch of its connection never gets its turn.
#[test]
fn hung_state_machine_rejects_reads_before_admission() {
    simulate(|| {
        let _server = Costly::default().serve(|_| {});
        let mut connection = burst(quorate::internals::Load::Query, Cost::Millis(8_000), 1);
        sleep(4 * SECOND);
        // A batch of 64 linearizable reads of the whole state of the main group: see `docs/wire-format.md`.
        connection.send(1, &[&[1, 0, 1, 1, 64][..], &[2; 64], &[0, 0]].concat()).unwrap();
        let (id, response) = takes_ms(0..50, || connection.receive().unwrap());
        assert_eq!(id, 1);
        assert_contains(&format!("{response:?}"), "ReadTimeout");
        assert!(connection.receive_load().unwrap());
    });
}

/// A known limit: a client cannot tell a query that hangs on one server from one that is slow on all.
#[test]
fn background_reads_stay_with_their_server_after_timeouts() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = Costly::default().cluster(&addresses);
        // Without a leader, the first server would refuse the read.
        servers[0].read(|_| ()).unwrap();
        let client = client::<Costly>(&addresses).with_follower_reads().with_background_reads();
        for _ in 0..2 {
            client.with_timeout(6 * SECOND).query(Cost::Millis(13_000)).unwrap_err();
        }
        let runs = |state: &Costly| state.own_runs.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(servers.each_ref().map(|server| server.read(runs).unwrap()), [2, 0]);
    });
}

#[test]
fn slow_reads_and_commands_run_once_and_succeed() {
    simulate(|| {
        let (addresses, state) = (addresses::<2>(), Costly::default());
        let servers = state.cluster(&addresses);
        // Each request has its own group, so that all of them can be slow at the same time.
        let group = |name| servers.each_ref().map(|server| state.group(server, name, &addresses[0]));
        let [[local, _], [_, forwarded], ..] = ["local", "forwarded", "command", "read", "watch"].map(group);
        let remote = |name| client::<Costly>(&addresses).group::<Costly>(name);
        let [read, watch, command] = ["read", "watch", "command"].map(remote);
        let main = client::<Costly>(&addresses);
        // All groups have a leader after this.
        sleep(SECOND);
        let begin = Instant::now();
        let requests = [
            main.query_async(SLOW),
            local.query_async(SLOW),
            forwarded.query_async(SLOW),
            read.query_async(SLOW),
            watch.watch_async(SLOW, &Receipt::default()),
            command.call_async(SLOW),
        ];
        let threads = requests.map(|mut it| {
            spawn(move || {
                let reply = it.wait(TIMEOUT);
                assert_between(begin.elapsed(), 4 * SECOND, 4_100 * MILLISECOND);
                reply
            })
        });
        assert_eq!(threads.map(|join| join().unwrap().commands), [0, 0, 0, 0, 0, 1]);
        sleep(SECOND);
        assert_eq!(state.runs(), 6);
    });
}

/// A server without a replica could only forward the command to the same leader.
#[test]
fn slow_command_is_not_retried_while_leader_is_alive() {
    simulate(|| {
        let (addresses, state) = (addresses::<2>(), Costly::default());
        let servers = state.cluster(&addresses);
        let [_, replica] = servers.each_ref().map(|server| state.group(server, "far", &addresses[1]));
        let far = client::<Costly>(&addresses[..1]).group::<Costly>("far");
        far.call(Cost::Free).unwrap();
        sleep(SECOND);
        let last_index = || replica.status().unwrap().core.last_index.0;
        let before = last_index();
        takes_ms(8_000..8_005, || far.call(Cost::Millis(8_000)).unwrap());
        assert_eq!(last_index() - before, 1);
    });
}

#[test]
fn server_without_a_replica_reads_behind_a_slow_command() {
    simulate(|| {
        let (addresses, state) = (addresses::<2>(), Costly::default());
        let servers = state.cluster(&addresses);
        let [near, far] = servers.each_ref().map(|server| state.group(server, "orders", &addresses[0]));
        let _call = near.call_async(SLOW);
        wait_until("the command has begun", || state.runs() > 0);
        // The replica's server refuses this read once, because it cannot begin it.
        assert_eq!(takes_ms(3_990..4_005, || far.read(|state| state.commands)), Ok(1));
    });
}

/// Each server commits one command at a time, so a batch takes five seconds on each, and all of them 82 s.
#[test]
fn client_stops_moving_its_commands_between_slow_followers() {
    simulate(|| {
        os().set_default_link(Link { min_latency: SECOND / 50, max_latency: SECOND / 50, ..Link::default() });
        let one_at_a_time = |config: &mut ServerConfig| config.max_client_commands = 1;
        let servers = cluster_on_machines::<Words>(move |builder| builder.configure(one_at_a_time));
        sleep(5 * SECOND);
        let leader = servers.iter().find(|server| server.run(leads)).unwrap();
        os().set_refusing(Process::current().machine().host(), leader.process.machine().host(), true);
        let client = client::<Words>(&ON_MACHINES);
        let calls: Vec<_> = (0..1_024).map(|_| client.call_async(add("a"))).collect();
        assert!(takes_ms(82_000..200_000, || calls
            .into_iter()
            .all(|mut call| call.wait(200 * SECOND).is_ok())));
    });
}

#[test]
fn large_requests_replies_and_backups_pass_a_slow_link() {
    simulate(|| {
        let _server = start_on_machine::<Words>(&machine(1), |builder| builder).join().unwrap().unwrap();
        let (client, word) = (client::<Words>(&ON_MACHINES[..1]), "x".repeat(1_000_000));
        client.call(add(&word)).unwrap();
        // The word takes five seconds, so none of these has time for a second attempt.
        os().set_default_link(Link { bytes_per_second: 200_000, ..Link::default() });
        assert_eq!(takes_ms(5_000..5_100, || client.query(count(&word))), Ok(1));
        assert_eq!(takes_ms(5_000..5_100, || client.read(|words| words.counts.len())), Ok(1));
        takes_ms(5_000..5_200, || admin(&ON_MACHINES[..1]).backup("/backup").wait(TIMEOUT).unwrap());
    });
}

/// Clients can still reach the former leader and receive its pongs, so only this rejection redirects their
/// reads to the next leader.
#[test]
fn leader_rejects_reads_after_losing_quorum() {
    simulate(|| {
        let addresses = addresses::<2>();
        let [one, two] = cluster(&addresses);
        one.admin().group("main").transfer(&addresses[0]).wait(TIMEOUT).unwrap();
        let mut connection = connect(&addresses[0]);
        drop(two);
        wait_until("the leader has stepped down", || one.status().unwrap().core.leader.is_none());
        // The first read can never begin, so it waits for three seconds. The second one needs a leader, and waits for 200 ms.
        for (id, consistency) in [(1, &[4, 0xff, 0x7f][..]), (2, &[0])] {
            connection.send(id, &[&[1, 0, 1, 1, 1, 2], consistency, &[0]].concat()).unwrap();
        }
        // The server checks its reads four times a second.
        assert_eq!(takes_ms(200..451, || connection.receive().unwrap().0), 2);
        assert_eq!(takes_ms(2_700..3_001, || connection.receive().unwrap().0), 1);
    });
}
