//! Whoever connects and is no node, or a bad one: it costs one connection and no memory, and the others notice nothing.
//!
//! Written with plain sockets and the bytes of `docs/wire-format.md`.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use quorate::transport::tcp::{ConnectionRefusal, TcpOptions};

use crate::tcp::{
    support::{
        cluster::CLUSTER,
        recorder::{Endpoint, notice, numbers},
    },
    wait::eventually,
};

/// The bytes of a hello, as the table has them.
#[derive(Clone, Copy)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) word: u8,
    pub(crate) cluster: u64,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) other: u64,
    pub(crate) life: u64,
}

impl Hello {
    /// That of node 2, which calls node 1 to send it messages.
    pub(crate) const GOOD: Self =
        Self { version: 1, word: 1, cluster: CLUSTER, node: 2, incarnation: 1002, other: 1, life: 1 };

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = b"quorate\n".to_vec();
        bytes.extend(self.version.to_be_bytes());
        bytes.extend([self.word, 0]);
        for number in [self.cluster, self.node, self.incarnation, self.other] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend([1 << 20, 3_000_u32].iter().flat_map(|number| number.to_be_bytes()));
        bytes.extend(self.life.to_be_bytes());
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        bytes
    }
}

/// A frame, as the table has it.
fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let rest = [&u32::try_from(body.len()).unwrap().to_be_bytes()[..], &[kind], body].concat();
    [&crc32fast::hash(&rest).to_be_bytes()[..], &rest].concat()
}

fn quick() -> TcpOptions {
    TcpOptions { timeout: Duration::from_millis(300), ..TcpOptions::default() }
}

/// Connects and says `bytes`.
pub(crate) fn stranger(endpoint: &Endpoint, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(endpoint.transport.local_address()).unwrap();
    // The other side may have closed already, which is for the test to see.
    let _said = socket.write_all(bytes);
    socket
}

/// Connects as node 2, and reads the answer.
fn caller(endpoint: &Endpoint) -> TcpStream {
    let mut socket = stranger(endpoint, &Hello::GOOD.to_bytes());
    let mut answer = [0xff; 64];
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(answer[10], 0, "welcome");
    socket
}

/// What the other side says until it closes.
pub(crate) fn until_closed(mut socket: TcpStream) -> Vec<u8> {
    let mut said = Vec::new();
    // A reset is an end too: what was not read yet is thrown away.
    let _closed = socket.read_to_end(&mut said);
    said
}

/// Whatever happened, a good node still gets through.
fn expect_unharmed(endpoint: &Endpoint) {
    expect_node_gets_through(endpoint, TcpOptions::default());
}

/// A node with these options still gets through.
pub(crate) fn expect_node_gets_through(endpoint: &Endpoint, options: TcpOptions) {
    let mut good = Endpoint::new(3, options);
    good.knows(1, endpoint);
    good.send_until_heard(3, 1, endpoint);
    assert_eq!(endpoint.statistics().panics, 0);
    eventually("no stranger is left", || (endpoint.statistics().unauthenticated == 0).then_some(()));
}

#[test]
fn a_stranger_who_sends_garbage_is_told_nothing() {
    let endpoint = Endpoint::new(1, quick());
    assert!(until_closed(stranger(&endpoint, &[b'x'; 100])).is_empty());
    assert!(
        until_closed(stranger(
            &endpoint,
            b"GET / HTTP/1.1\r\nHost: example.org\r\nUser-Agent: none\r\nAccept: text/html, */*\r\n\r\n"
        ))
        .is_empty()
    );
    eventually("both are counted", || {
        (endpoint.statistics().refused(ConnectionRefusal::Foreign) == 2).then_some(())
    });
    expect_unharmed(&endpoint);
}

#[test]
fn a_stranger_who_says_nothing_or_half_a_hello_is_closed_in_time() {
    let endpoint = Endpoint::new(1, quick());
    let silent = stranger(&endpoint, b"");
    let half = stranger(&endpoint, &Hello::GOOD.to_bytes()[..30]);
    assert!(until_closed(silent).is_empty());
    assert!(until_closed(half).is_empty());
    eventually("both are counted", || {
        (endpoint.statistics().refused(ConnectionRefusal::Silent) == 2).then_some(())
    });
    expect_unharmed(&endpoint);
}

#[test]
fn a_stranger_who_drips_byte_by_byte_gets_no_more_time() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = stranger(&endpoint, b"");
    let hello = Hello::GOOD.to_bytes();
    // 20 ms for each byte, which would take more than a second in all; each byte comes long before a wait of its own ends.
    let dripped = hello.iter().take_while(|byte| {
        std::thread::sleep(Duration::from_millis(20));
        socket.write_all(&[**byte]).is_ok()
    });
    assert!(dripped.count() < hello.len() || until_closed(socket).is_empty());
    eventually("it is counted", || {
        (endpoint.statistics().refused(ConnectionRefusal::Silent) == 1).then_some(())
    });
    expect_unharmed(&endpoint);
}

#[test]
fn a_hello_that_was_damaged_is_refused() {
    let endpoint = Endpoint::new(1, quick());
    let mut bytes = Hello::GOOD.to_bytes();
    bytes[25] ^= 1;
    assert!(until_closed(stranger(&endpoint, &bytes)).is_empty());
    eventually("it is counted", || {
        (endpoint.statistics().refused(ConnectionRefusal::Damaged) == 1).then_some(())
    });
    expect_unharmed(&endpoint);
}

#[test]
fn a_frame_of_4_gib_is_refused_before_it_comes() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = caller(&endpoint);
    socket.write_all(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 1]).unwrap();
    assert!(until_closed(socket).is_empty());
    eventually("it is counted", || (endpoint.statistics().malformed == 1).then_some(()));
    expect_unharmed(&endpoint);
}

#[test]
fn half_a_frame_is_given_up_in_time() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = caller(&endpoint);
    socket.write_all(&frame(1, &[0; 1000])[..500]).unwrap();
    assert!(until_closed(socket).is_empty());
    expect_unharmed(&endpoint);
    eventually("only the good one is connected", || (endpoint.statistics().connections <= 1).then_some(()));
}

#[test]
fn frames_that_are_damaged_unknown_misplaced_or_no_messages_end_the_connection() {
    let endpoint = Endpoint::new(1, quick());
    let mut damaged = frame(1, b"body");
    damaged[11] ^= 1;
    let (long_ping, long_address) =
        (frame(2, &[0; 9]), frame(10, format!("{}:7000", "a".repeat(255)).as_bytes()));
    let bad = [
        damaged,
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
        eventually("it is counted", || (endpoint.statistics().malformed == number as u64 + 1).then_some(()));
    }
    expect_unharmed(&endpoint);
    assert!(
        numbers(&endpoint.record(|record| record.messages.clone())).len() < 100,
        "only the good node's came"
    );
}

#[test]
fn a_node_that_speaks_for_another_is_closed() {
    let endpoint = Endpoint::new(1, quick());
    for forged in [notice(3, 1, 1), notice(2, 3, 1)] {
        let mut socket = caller(&endpoint);
        let mut bytes = bytes::BytesMut::zeroed(4);
        quorate::consensus::wire::encode(&forged, &mut bytes).unwrap();
        socket.write_all(&frame(1, &bytes)).unwrap();
        assert!(until_closed(socket).is_empty());
    }
    assert!(endpoint.record(|record| record.messages.is_empty()));
    expect_unharmed(&endpoint);
}

#[test]
fn a_question_is_answered_and_nothing_else_is_said() {
    let endpoint = Endpoint::new(1, quick());
    let mut socket = caller(&endpoint);
    socket.write_all(&frame(2, b"12345678")).unwrap();
    let mut answer = vec![0; 9 + 8];
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(answer, frame(3, b"12345678"));
    assert!(until_closed(socket).is_empty(), "silence ends the connection");
}

#[test]
fn of_too_many_strangers_the_oldest_go() {
    let tcp = TcpOptions { max_connections: 8, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let oldest = stranger(&endpoint, b"");
    let others: Vec<_> = (0..4).map(|_| stranger(&endpoint, b"")).collect();
    assert!(until_closed(oldest).is_empty());
    eventually("four are left", || (endpoint.statistics().unauthenticated == 4).then_some(()));
    assert_eq!(endpoint.statistics().unauthenticated_closed, 1);
    // A node gets in though strangers hold every place.
    let mut good = Endpoint::new(3, TcpOptions::default());
    good.knows(1, &endpoint);
    good.send_until_heard(3, 1, &endpoint);
    drop(others);
}

/// Connects from the address 127.0.0.2, which only Linux has without further setup.
#[cfg(target_os = "linux")]
fn stranger_from_elsewhere(endpoint: &Endpoint) -> TcpStream {
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &std::net::SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
    connect(&socket, &endpoint.transport.local_address()).unwrap();
    socket.into()
}

#[test]
#[cfg(target_os = "linux")]
fn a_flood_of_connections_displaces_only_those_from_its_own_address() {
    let tcp = TcpOptions { max_connections: 8, timeout: Duration::MAX, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let mut slow_node = stranger(&endpoint, b"");
    let _flood: Vec<_> = (0..50).map(|_| stranger_from_elsewhere(&endpoint)).collect();
    eventually("all have arrived", || (endpoint.statistics().unauthenticated_closed == 47).then_some(()));
    slow_node.write_all(&Hello::GOOD.to_bytes()).unwrap();
    let mut answer = [0xff; 64];
    slow_node.read_exact(&mut answer).unwrap();
    assert_eq!(answer[10], 0, "welcome");
}

#[test]
fn a_new_connection_of_a_node_takes_the_place_of_its_old_one() {
    let endpoint = Endpoint::new(1, TcpOptions::default());
    let old = caller(&endpoint);
    // It is answered first, and entered then.
    eventually("it is entered", || (endpoint.statistics().connections == 1).then_some(()));
    let new = caller(&endpoint);
    assert!(until_closed(old).is_empty());
    assert_eq!(endpoint.statistics().connections, 1);
    drop(new);
    eventually("none is left", || (endpoint.statistics().connections == 0).then_some(()));
}

#[test]
fn there_are_no_more_connections_than_allowed() {
    let tcp = TcpOptions { max_connections: 1, ..TcpOptions::default() };
    let endpoint = Endpoint::new(1, tcp);
    let first = caller(&endpoint);
    eventually("it is entered", || (endpoint.statistics().connections == 1).then_some(()));
    let other = Hello { node: 3, incarnation: 1003, ..Hello::GOOD };
    until_closed(stranger(&endpoint, &other.to_bytes()));
    assert_eq!((endpoint.statistics().connections, endpoint.statistics().connections_refused), (1, 1));
    drop(first);
}

/// Whoever reaches the address can invent as many ids as there are places.
#[test]
fn a_peer_takes_the_place_of_a_node_that_nobody_knows() {
    let mut tcp = TcpOptions { max_connections: 2, ..TcpOptions::default() };
    // Nobody goes by itself.
    tcp.timeout = Duration::from_secs(3600);
    let endpoint = Endpoint::new(1, tcp);
    let unknown = |node| {
        let hello = Hello { node, incarnation: node, life: node, ..Hello::GOOD };
        stranger(&endpoint, &hello.to_bytes())
    };
    let entered = |count| {
        eventually("it is entered", || (endpoint.statistics().connections == count).then_some(()));
    };
    let oldest = unknown(8);
    entered(1);
    let other = unknown(9);
    entered(2);
    let mut peer = Endpoint::new(3, TcpOptions::default());
    endpoint.knows(3, &peer);
    peer.knows(1, &endpoint);
    peer.send_until_heard(3, 1, &endpoint);
    assert_eq!(until_closed(oldest).len(), 64, "it was welcome, and then closed");
    drop(other);
}
