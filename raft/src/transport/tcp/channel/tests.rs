//! Tests of channels over real sockets.

use std::thread;

use super::*;
use crate::{
    env::net::TcpListener,
    transport::tcp::{Secret, dial::connect_tcp},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the two ends of a connection, the caller's first.
fn channels(options: &TcpOptions) -> (Channel, Channel) {
    let options = &TcpOptions { timeout: TIMEOUT, ..options.clone() };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let outgoing = connect_tcp(&listener.local_addr().unwrap().to_string(), TIMEOUT, || false).unwrap();
    let incoming = Socket::new(listener.accept().unwrap().0);
    thread::scope(|scope| {
        let responder = scope.spawn(|| Channel::respond(options, incoming).unwrap());
        (Channel::initiate(options, outgoing, 7, NodeId(2)).unwrap(), responder.join().unwrap())
    })
}

/// Returns the two ends of one direction of a connection.
pub(crate) fn direction(options: &TcpOptions) -> (WriteHalf, ReadHalf) {
    let (one, other) = channels(options);
    (one.split(TIMEOUT).unwrap().1, other.split(TIMEOUT).unwrap().0)
}

fn with_and_without_a_secret() -> [TcpOptions; 2] {
    [None, Some(Secret::generate().unwrap())].map(|secret| TcpOptions { secret, ..TcpOptions::default() })
}

#[test]
fn data_that_arrives_with_the_hello_is_read_after_the_handshake() {
    for options in with_and_without_a_secret() {
        let ((mut one, mut other), mut bytes) = (channels(&options), [0; 5]);
        one.writing.send(b"hellofirst").unwrap();
        other.reading.read_exact(&mut bytes).unwrap();
        other.split(TIMEOUT).unwrap().0.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"first");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn what_a_full_socket_does_not_take_is_sent_once_and_in_order() {
    let data: Vec<u8> = (0..=250).cycle().take(50_000).collect();
    for options in with_and_without_a_secret() {
        let ((mut writing, mut reading), mut expected) = (direction(&options), Vec::new());
        while writing.can_try_send() {
            writing.try_send(&mut [&data[..100], &data[..0], &data[100..]].map(IoSlice::new));
            expected.extend_from_slice(&data);
        }
        expected.extend_from_slice(&data);
        let mut received = vec![0; expected.len()];
        thread::scope(|scope| {
            scope.spawn(|| reading.read_exact(&mut received).unwrap());
            writing.send_vectored(&mut [&data[..0], &data[..7], &data[7..]].map(IoSlice::new)).unwrap();
        });
        assert!(received == expected && writing.can_try_send());
    }
}
