//! Tests the client's reconnect backoff and its cleanup of unused connections.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_simulator::os::{Process, net::TcpListener};

use super::*;

/// Closes each connection to `address` that `accept` returns. Returns the times at which they have arrived.
fn close_connections(address: &str, accept: fn(&TcpListener)) -> Arc<Mutex<Vec<Instant>>> {
    let (listener, times) = (TcpListener::bind(address).unwrap(), Arc::new(Mutex::new(Vec::new())));
    let own = Arc::clone(&times);
    Process::current().spawn("listener", move || {
        loop {
            accept(&listener);
            own.lock().push(Instant::now());
        }
    });
    times
}

#[test]
fn new_request_bypasses_growing_reconnect_backoff() {
    let before_the_handshake: fn(&TcpListener) = |listener| drop(listener.accept());
    let after_the_handshake: fn(&TcpListener) = |listener| drop(raw::accept(listener));
    for accept in [before_the_handshake, after_the_handshake] {
        simulate(|| {
            let addresses = addresses::<3>();
            let attempts = addresses.each_ref().map(|address| close_connections(address, accept));
            let client = Client::<Words>::new(&addresses);
            let _pending = (client.watch_async(count("a"), &0), client.call_async(add("a")));
            sleep(10 * SECOND);
            attempts.iter().for_each(|times| times.lock().clear());
            sleep(60 * SECOND);
            for times in &attempts {
                let mut pauses: Vec<_> = times.lock().windows(2).map(|pair| pair[1] - pair[0]).collect();
                pauses.sort();
                // The client repeats its requests every 200 ms, and tries one address that is due each time.
                assert_between(pauses[0], SECOND, 1_300 * MILLISECOND);
                assert_between(pauses[pauses.len() - 1], 1_700 * MILLISECOND, 2_600 * MILLISECOND);
            }
            for _ in 0..10 {
                let total = || attempts.iter().map(|times| times.lock().len()).sum::<usize>();
                let before = total();
                let _query = client.query_async(count("a"));
                sleep(30 * MILLISECOND);
                assert!(total() > before);
            }
        });
    }
}

#[test]
fn reconnect_delay_scales_with_downtime() {
    for (downtime, delay_ms) in [(SECOND, 500), (60 * SECOND, 2_300)] {
        simulate(|| {
            let (server, client) = (single_server(), client::<Words>(&[ADDRESS]));
            assert_eq!(client.call(add("a")), Ok(1));
            server.stop().unwrap();
            let mut query = client.query_async(count("a"));
            sleep(downtime);
            let _server = single_server();
            assert_eq!(takes_ms(0..delay_ms, || query.wait(TIMEOUT)), Ok(1));
        });
    }
}

#[test]
fn leader_hint_bypasses_backoff() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let hosts = servers.each_ref().map(|server| server.process.machine().host());
        servers[0].run(|server| server.admin().group("main").transfer(ON_MACHINES[0]).wait(TIMEOUT)).unwrap();
        let own = Process::current().machine().host();
        // The pauses have a random length, so some of the clients reach a follower first.
        let clients = [(); 10].map(|()| client::<Words>(&ON_MACHINES));
        hosts.iter().for_each(|host| os().set_refusing(own, *host, true));
        let watches = clients.each_ref().map(|client| client.watch_async(count("a"), &7));
        sleep(20 * SECOND);
        hosts.iter().for_each(|host| os().set_refusing(own, *host, false));
        assert_eq!(watches.map(|mut watch| watch.wait(TIMEOUT).unwrap()), [0; 10]);
        sleep(5 * MILLISECOND);
        assert_eq!(os().reset_connections(own, hosts[0]), 10);
    });
}

#[test]
fn unused_connections_close_within_a_minute() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let hosts = servers.each_ref().map(|server| server.process.machine().host());
        let own = Process::current().machine().host();
        let clients = [(); 30].map(|()| client::<Words>(&ON_MACHINES).with_timeout(Duration::MAX));
        let idle = client::<Words>(&ON_MACHINES);
        assert_eq!(idle.call(add("b")), Ok(1));
        let watches = clients.map(|client| spawn(move || client.watch(count("a"), &0)));
        sleep(5 * SECOND);
        hosts.iter().for_each(|host| os().block(own, *host));
        sleep(20 * SECOND);
        os().unblock_all();
        sleep(60 * SECOND);
        let connections: usize = hosts.iter().map(|host| os().reset_connections(own, *host)).sum();
        assert_eq!(connections, 30 + 1, "the idle client keeps one too, and learns of new servers there");
        assert_eq!(idle.call(add("a")), Ok(1));
        assert_eq!(watches.map(|join| join().unwrap()), [1; 30]);
    });
}
