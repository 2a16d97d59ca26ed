//! What clients with cheap requests reach with the default settings, in simulated time.

use std::collections::VecDeque;

use quorate::internals::Load;
use quorate_simulator::os::Link;

use super::{costly::*, *};

/// The requests of all clients in one measurement, including those with which the window grows.
const REQUESTS: u32 = 24_000;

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

/// Returns the requests a second of one, two and eight clients. Checks that they cause no election.
fn rates(load: Load, round_trip: Duration) -> [f64; 3] {
    let latency = round_trip / 2;
    os().set_default_link(Link { min_latency: latency, max_latency: latency, ..Link::default() });
    let servers = cluster_on_machines::<Costly>(|builder| builder);
    client::<Costly>(&ON_MACHINES).call(Cost::Free).unwrap();
    let term = || servers[0].run(|server| server.server_status().main.term);
    let before = term();
    let rates = [1, 2, 8].map(|count| {
        let clients: Vec<_> = (0..count).map(|_| client::<Costly>(&ON_MACHINES)).collect();
        for client in &clients {
            client.call(Cost::Free).unwrap();
        }
        sleep(SECOND);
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
        let [one, two, eight] = rates(Load::Command, MILLISECOND / 5);
        assert!(two.min(eight) >= 0.9 * one);
    });
}

#[test]
fn two_clients_between_regions_reach_12_000_requests_a_second() {
    for load in [Load::Command, Load::Query] {
        simulate(|| {
            let [one, two, eight] = rates(load, 50 * MILLISECOND);
            assert!(two >= 12_000.0 && two.min(eight) >= 0.9 * one);
        });
    }
}
