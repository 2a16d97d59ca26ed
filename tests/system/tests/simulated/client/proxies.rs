//! Tests a client that reaches the leader under two addresses, one of them a proxy's.

use std::{
    io::{Read as _, Write as _},
    time::Duration,
};

use quorate_simulator::os::{
    self,
    net::{TcpListener, TcpStream},
};

use super::*;

/// Starts a proxy to [`ADDRESS`] for one connection, and returns its address. Each kilobyte of requests takes `delay`.
fn proxy(delay: Duration) -> String {
    fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) {
        let mut buffer = [0; 1_000];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            sleep(delay);
            let _sent = to.write_all(&buffer[..count]);
        }
    }
    let address = "127.0.0.1:8000";
    let listener = TcpListener::bind(address).unwrap();
    os::spawn("proxy", move || {
        let (caller, _) = listener.accept().unwrap();
        let server = TcpStream::connect_timeout(&ADDRESS.parse().unwrap(), SECOND).unwrap();
        let streams = std::sync::Arc::new((caller, server));
        let (caller, server) = &*std::sync::Arc::clone(&streams);
        os::spawn("responses", move || forward(&streams.1, &streams.0, Duration::ZERO));
        forward(caller, server, delay);
    });
    address.to_owned()
}

#[test]
fn slow_command_is_not_resent_to_another_address_of_its_leader() {
    simulate(|| {
        let server = single_server();
        // Otherwise the client could leave the proxy before it sends the command.
        wait_until("it leads", || leads(&server));
        let client = client::<Words>(&[proxy(Duration::ZERO)]);
        assert_eq!(client.call(add("a")), Ok(1));
        sleep(SECOND);
        let last_index = || server.status().unwrap().core.last_index.0;
        let before = last_index();
        let hold = Hold::new("slow");
        let mut slow = client.call_async(add("slow"));
        sleep(4 * SECOND);
        assert_eq!(last_index(), before + 1);
        drop(hold);
        assert_eq!(slow.wait(TIMEOUT), Ok(1));
    });
}

#[test]
fn command_leaves_a_congested_proxy() {
    simulate(|| {
        let _server = single_server();
        let client = client::<Words>(&[proxy(50 * MILLISECOND)]);
        assert_eq!(client.call(add("a")), Ok(1));
        // The proxy would need 15 seconds.
        takes_ms(0..1_000, || assert_eq!(client.call(add(&"x".repeat(300_000))), Ok(1)));
        // The proxy's late responses do not attract the client again.
        sleep(20 * SECOND);
        takes_ms(0..100, || assert_eq!(client.call(add(&"y".repeat(300_000))), Ok(1)));
    });
}

#[test]
fn reads_leave_a_slow_proxy() {
    simulate(|| {
        let _server = single_server();
        let client = client::<Words>(&[proxy(2 * MILLISECOND)]);
        let large = || assert_eq!(client.query(count(&"x".repeat(300_000))), Ok(0));
        takes_ms(600..1_000, large);
        takes_ms(0..100, large);
    });
}

#[test]
fn commands_leave_a_proxy_that_delays_each_only_briefly() {
    simulate(|| {
        let _server = single_server();
        let client = client::<Words>(&[proxy(4 * MILLISECOND)]);
        let large = || client.call(add(&"x".repeat(100_000))).unwrap();
        large();
        // The proxy would need 400 ms for each.
        takes_ms(0..600, || assert!((2..=10).all(|count| large() == count)));
    });
}
