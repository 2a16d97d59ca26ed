//! Tests that a misbehaving or hostile peer costs only one connection and does not affect other peers.

use std::io::{Read as _, Write as _};

use quorate_simulated_os::os::net::TcpStream;
use quorate_tcp::{ConnectionRefusal, TcpOptions};
use test_support::{endpoints::*, *};

/// Returns a frame, as in `docs/wire-format.md`.
fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let rest = [&u32::try_from(body.len()).unwrap().to_be_bytes()[..], &[kind], body].concat();
    [&crc32fast::hash(&rest).to_be_bytes()[..], &rest].concat()
}

/// Options with which no connection is closed merely because the machine is busy.
fn patient() -> TcpOptions {
    TcpOptions { timeout: 2 * REAL_TIMEOUT, ..TcpOptions::default() }
}

/// Options for the tests of the timeout itself.
fn quick() -> TcpOptions {
    TcpOptions { timeout: 300 * MILLISECOND, ..TcpOptions::default() }
}

/// Connects as node 2, and reads the answer.
fn caller(endpoint: &Endpoint) -> TcpStream {
    let mut socket = stranger(endpoint, &Hello::GOOD.to_bytes());
    let mut answer = [0xff; 64];
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(answer[10], 0, "welcome");
    socket
}

#[test]
fn garbage_gets_no_response() {
    let endpoint = Endpoint::new(1, patient());
    assert!(until_closed(stranger(&endpoint, &[b'x'; 100])).is_empty());
    let request =
        b"GET / HTTP/1.1\r\nHost: example.org\r\nUser-Agent: none\r\nAccept: text/html, */*\r\n\r\n";
    assert!(until_closed(stranger(&endpoint, request)).is_empty());
    wait_until("both are counted", || endpoint.statistics().refused(ConnectionRefusal::WrongProtocol) == 2);
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn missing_or_partial_hello_times_out() {
    let endpoint = Endpoint::new(1, quick());
    let silent = stranger(&endpoint, b"");
    let half = stranger(&endpoint, &Hello::GOOD.to_bytes()[..30]);
    assert!(until_closed(silent).is_empty());
    assert!(until_closed(half).is_empty());
    wait_until("both are counted", || endpoint.statistics().refused(ConnectionRefusal::TimedOut) == 2);
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn trickled_hello_does_not_extend_timeout() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = stranger(&endpoint, b"");
    let hello = Hello::GOOD.to_bytes();
    // At 20 ms per byte, the hello takes over a second, although no single read would time out.
    let dripped = hello.iter().take_while(|byte| {
        sleep(20 * MILLISECOND);
        socket.write_all(&[**byte]).is_ok()
    });
    assert!(dripped.count() < hello.len() || until_closed(socket).is_empty());
    wait_until("it is counted", || endpoint.statistics().refused(ConnectionRefusal::TimedOut) == 1);
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn corrupt_hello_is_rejected() {
    let endpoint = Endpoint::new(1, patient());
    let mut bytes = Hello::GOOD.to_bytes();
    bytes[25] ^= 1;
    assert!(until_closed(stranger(&endpoint, &bytes)).is_empty());
    wait_until("it is counted", || endpoint.statistics().refused(ConnectionRefusal::Corrupt) == 1);
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn oversized_frame_is_rejected_by_its_header() {
    let endpoint = Endpoint::new(1, patient());
    let mut socket = caller(&endpoint);
    socket.write_all(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 1]).unwrap();
    assert!(until_closed(socket).is_empty());
    wait_until("it is counted", || endpoint.statistics().malformed == 1);
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn partial_frame_times_out() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = caller(&endpoint);
    socket.write_all(&frame(1, &[0; 1000])[..500]).unwrap();
    assert!(until_closed(socket).is_empty());
    endpoint.expect_unharmed(TcpOptions::default());
    wait_until("only the good one is connected", || endpoint.statistics().connections <= 1);
}

#[test]
fn invalid_frame_closes_connection() {
    let endpoint = Endpoint::new(1, patient());
    let mut corrupt = frame(1, b"body");
    corrupt[11] ^= 1;
    let (long_ping, long_address) =
        (frame(2, &[0; 9]), frame(10, format!("{}:7000", "a".repeat(255)).as_bytes()));
    let bad = [
        corrupt,
        frame(99, b""),
        frame(3, &[0; 8]),
        frame(7, b"chunk"),
        frame(1, b"no protobuf"),
        long_ping,
        long_address,
    ];
    for (number, bytes) in bad.iter().enumerate() {
        let mut socket = caller(&endpoint);
        socket.write_all(bytes).unwrap();
        assert!(until_closed(socket).is_empty());
        wait_until("it is counted", || endpoint.statistics().malformed == number as u64 + 1);
    }
    endpoint.expect_unharmed(TcpOptions::default());
    assert!(endpoint.messages().iter().all(|message| message.from.0 == 3), "only the good node's came");
}

#[test]
fn forged_sender_or_receiver_closes_connection() {
    let endpoint = Endpoint::new(1, patient());
    for forged in [notice(3, 1, 1), notice(2, 3, 1)] {
        let mut socket = caller(&endpoint);
        let mut bytes = bytes::BytesMut::zeroed(4);
        quorate_consensus::wire::encode(&forged, &mut bytes).unwrap();
        socket.write_all(&frame(1, &bytes)).unwrap();
        assert!(until_closed(socket).is_empty());
    }
    assert!(endpoint.messages().is_empty());
    endpoint.expect_unharmed(TcpOptions::default());
}

#[test]
fn ping_is_answered_and_nothing_else_is_sent() {
    let endpoint = Endpoint::new(1, patient());
    let mut socket = caller(&endpoint);
    socket.write_all(&frame(2, b"12345678")).unwrap();
    let mut answer = vec![0; 9 + 8];
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(answer, frame(3, b"12345678"));
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    assert!(until_closed(socket).is_empty());
}

#[test]
fn silence_ends_the_connection() {
    let endpoint = Endpoint::new(1, quick());
    assert!(
        until_closed(stranger(&endpoint, &Hello::GOOD.to_bytes())).len() <= 64,
        "only the hello is answered"
    );
}

#[test]
fn unauthenticated_limit_evicts_oldest_connection() {
    let tcp = TcpOptions { max_connections: 8, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let oldest = stranger(&endpoint, b"");
    let others: Vec<_> = (0..4).map(|_| stranger(&endpoint, b"")).collect();
    assert!(until_closed(oldest).is_empty());
    wait_until("four are left", || endpoint.statistics().unauthenticated == 4);
    assert_eq!(endpoint.statistics().unauthenticated_closed, 1);
    // A node can connect even though unauthenticated peers occupy every slot.
    let good = Endpoint::with_defaults(3);
    good.knows(1, &endpoint);
    good.send_until_heard(3, 1, &endpoint);
    drop(others);
}

/// Connects from the address 127.0.0.2, which only Linux has without further setup.
#[cfg(target_os = "linux")]
fn stranger_from_elsewhere(endpoint: &Endpoint) -> std::net::TcpStream {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &std::net::SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
    connect(&socket, &endpoint.transport.local_address()).unwrap();
    socket.into()
}

#[test]
#[cfg(target_os = "linux")]
fn connection_flood_evicts_only_its_own_address() {
    let tcp = TcpOptions { max_connections: 8, timeout: std::time::Duration::MAX, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let mut slow_node = stranger(&endpoint, b"");
    let _flood: Vec<_> = (0..50).map(|_| stranger_from_elsewhere(&endpoint)).collect();
    wait_until("all have arrived", || endpoint.statistics().unauthenticated_closed == 47);
    slow_node.write_all(&Hello::GOOD.to_bytes()).unwrap();
    let mut answer = [0xff; 64];
    slow_node.read_exact(&mut answer).unwrap();
    assert_eq!(answer[10], 0, "welcome");
}

#[test]
fn new_connection_of_a_node_replaces_its_old_one() {
    let endpoint = Endpoint::with_defaults(1);
    let old = caller(&endpoint);
    // The transport responds to the hello before it registers the connection.
    wait_until("it is entered", || endpoint.statistics().connections == 1);
    let new = caller(&endpoint);
    assert!(until_closed(old).is_empty());
    assert_eq!(endpoint.statistics().connections, 1);
    drop(new);
    wait_until("none is left", || endpoint.statistics().connections == 0);
}

#[test]
fn max_connections_is_enforced() {
    let tcp = TcpOptions { max_connections: 1, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let first = caller(&endpoint);
    wait_until("it is entered", || endpoint.statistics().connections == 1);
    let other = Hello { node: 3, incarnation: 1003, ..Hello::GOOD };
    until_closed(stranger(&endpoint, &other.to_bytes()));
    assert_eq!((endpoint.statistics().connections, endpoint.statistics().connections_refused), (1, 1));
    drop(first);
}

/// Without a secret, a stranger can invent enough node ids to use up all connections.
#[test]
fn known_peer_displaces_an_unknown_node() {
    // No connection times out.
    let tcp = TcpOptions { max_connections: 2, timeout: 3600 * SECOND, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let unknown = |node| {
        let hello = Hello { node, incarnation: node, life: node, ..Hello::GOOD };
        stranger(&endpoint, &hello.to_bytes())
    };
    let entered = |count| wait_until("it is entered", || endpoint.statistics().connections == count);
    let oldest = unknown(8);
    entered(1);
    let other = unknown(9);
    entered(2);
    let peer = Endpoint::with_defaults(3);
    endpoint.knows(3, &peer);
    peer.knows(1, &endpoint);
    peer.send_until_heard(3, 1, &endpoint);
    assert_eq!(until_closed(oldest).len(), 64, "it was welcome, and then closed");
    drop(other);
}
