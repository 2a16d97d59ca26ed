//! Tests the throughput of cheap requests with default settings, in simulated time.

use std::collections::VecDeque;

use quorate::internals::Load;
use quorate_simulator::os::Link;

use super::{costly::*, *};

/// The requests of all clients in one measurement.
const REQUESTS: u32 = 8 * 1_024;

/// Sends `count` requests, of which 1,024 are in flight.
fn send_all(client: &Client<Costly>, load: Load, count: u32) {
    let mut in_flight = VecDeque::new();
    for number in 0..count + 1_024 {
        if number >= 1_024 {
            let mut oldest: quorate::client::Pending<_> = in_flight.pop_front().unwrap();
            oldest.wait(TIMEOUT).unwrap();
        }
        if number < count {
            let is_command = load == Load::Command;
            in_flight.push_back(if is_command {
                client.call_async(Cost::Free)
            } else {
                client.query_async(Cost::Free)
            });
        }
    }
}

/// Returns the requests a second for these numbers of clients. Checks that they cause no election.
fn rates<const N: usize>(load: Load, round_trip: Duration, counts: [u32; N]) -> [f64; N] {
    let latency = round_trip / 2;
    os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
    let servers = cluster_on_machines::<Costly>(|builder| {
        builder.configure(|config| config.disk.segment_bytes = 8 << 20)
    });
    // A measurement has too few syncs for random times to average out.
    for server in &servers {
        server.process.machine().set_sync_time(2 * MILLISECOND, 2 * MILLISECOND);
    }
    client::<Costly>(&ON_MACHINES).call(Cost::Free).unwrap();
    let term = || servers[0].run(|server| server.server_status().main.term);
    let before = term();
    let rates = counts.map(|count| {
        let clients: Vec<_> = (0..count).map(|_| client::<Costly>(&ON_MACHINES)).collect();
        for client in &clients {
            client.call(Cost::Free).unwrap();
        }
        // Let the window grow.
        send_all(&clients[0], load, 2_048);
        let begin = Instant::now();
        let start = |client| spawn(move || send_all(&client, load, REQUESTS / count));
        for join in clients.iter().cloned().map(start).collect::<Vec<_>>() {
            join();
        }
        f64::from(REQUESTS) / begin.elapsed().as_secs_f64()
    });
    assert_eq!(term(), before);
    println!("{load:?} at {round_trip:?}: {rates:.0?}");
    rates
}

#[test]
fn more_clients_are_no_slower_than_one() {
    simulate(|| {
        let [one, two, eight] = rates(Load::Command, MILLISECOND / 5, [1, 2, 8]);
        assert!(two.min(eight) >= 0.9 * one);
    });
}

#[test]
fn cross_region_clients_reach_12_000_requests_per_second() {
    simulate(|| {
        let [one, two, eight] = rates(Load::Command, 50 * MILLISECOND, [1, 2, 8]);
        assert!(two >= 12_000.0 && two.min(eight) >= 0.9 * one);
    });
    simulate(|| assert!(rates(Load::Query, 50 * MILLISECOND, [2])[0] >= 12_000.0));
}
