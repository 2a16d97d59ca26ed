//! Connection tests using real sockets.

use std::thread;

use super::*;
use crate::{Secret, dial::connect_tcp, env::net::TcpListener};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns both ends of a connection, initiator first.
fn connections(options: &TcpOptions) -> (Connection, Connection) {
    let options = &TcpOptions { timeout: TIMEOUT, ..options.clone() };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let outgoing = connect_tcp(&listener.local_addr().unwrap().to_string(), TIMEOUT, || false).unwrap();
    let incoming = Socket::new(listener.accept().unwrap().0);
    thread::scope(|scope| {
        let responder = scope.spawn(|| Connection::respond(options, incoming).unwrap());
        (Connection::initiate(options, outgoing, Some((7, NodeId(2)))).unwrap(), responder.join().unwrap())
    })
}

/// Returns the two ends of one direction of a connection.
pub(crate) fn direction(options: &TcpOptions) -> (WriteHalf, ReadHalf) {
    let (one, other) = connections(options);
    (one.blocking(TIMEOUT).unwrap().writing, other.blocking(TIMEOUT).unwrap().reading)
}

fn with_and_without_a_secret() -> [TcpOptions; 2] {
    [None, Some(Secret::generate().unwrap())].map(|secret| TcpOptions { secret, ..TcpOptions::default() })
}

#[test]
fn data_that_arrives_with_the_hello_is_read_after_the_handshake() {
    for options in with_and_without_a_secret() {
        let ((mut one, mut other), mut bytes) = (connections(&options), [0; 5]);
        one.writing.send(b"hellofirst").unwrap();
        other.reading.read_exact(&mut bytes).unwrap();
        other.blocking(TIMEOUT).unwrap().reading.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"first");
    }
}

#[test]
fn data_buffered_for_a_full_socket_is_sent_once_and_in_order() {
    let data: Vec<u8> = (0..=250).cycle().take(50_000).collect();
    for options in with_and_without_a_secret() {
        let ((one, mut other), mut expected) = (connections(&options), b"hello".to_vec());
        let mut writing = one.nonblocking().unwrap().writing;
        // The first record must be small.
        writing.push(&expected).unwrap();
        while writing.try_flush().unwrap() {
            writing.push(&data).unwrap();
            expected.extend_from_slice(&data);
        }
        while other.reading.data.len() < expected.len() {
            writing.try_flush().unwrap();
            other.reading.fill(&mut [0; 30_000]).unwrap();
        }
        assert!(other.reading.data == expected && writing.unsent_bytes() == 0);
    }
}
