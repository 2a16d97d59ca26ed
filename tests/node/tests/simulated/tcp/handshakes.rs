//! Tests which handshakes are accepted, and the reasons given for rejecting the others.

use std::{io::Write as _, net::Shutdown, path::Path};

use quorate_simulated_os::os::file_system;
use quorate_tcp::{Identity, TcpError, TcpTransport};

use super::*;

/// The offset of the refusal code in a handshake response.
const WORD: usize = 10;

/// Starts a node that has lost its disk.
fn wiped(node: u64) -> Endpoint {
    Endpoint::with_identity(Identity { incarnation: 9, ..identity(node) }, defaults())
}

#[test]
fn invalid_hello_is_rejected_with_reason() {
    simulate(|| {
        let (endpoint, good) = (Endpoint::with_defaults(1), Hello::GOOD);
        endpoint.transport.set_peer(N2, NOWHERE);
        let socket = stranger(&endpoint, &good.to_bytes());
        socket.shutdown(Shutdown::Write).unwrap();
        assert_eq!(until_closed(socket)[WORD], 0);
        let wrong = [
            (Hello { version: 2, ..good }, ConnectionRefusal::Version),
            (Hello { cluster: 8, ..good }, ConnectionRefusal::Cluster),
            (Hello { other: 3, ..good }, ConnectionRefusal::OtherNode),
            (Hello { node: 1, ..good }, ConnectionRefusal::OtherNode),
            (Hello { node: 0, ..good }, ConnectionRefusal::OtherNode),
            (Hello { incarnation: 9, ..good }, ConnectionRefusal::Incarnation),
            (Hello { word: 77, ..good }, ConnectionRefusal::WrongProtocol),
        ];
        for (hello, reason) in wrong {
            let before = endpoint.statistics().refused(reason);
            assert_ne!(until_closed(stranger(&endpoint, &hello.to_bytes()))[WORD], 0, "{reason:?}");
            wait_until(reason.name(), || endpoint.statistics().refused(reason) == before + 1);
        }
    });
}

#[test]
fn nodes_of_two_clusters_refuse_each_other() {
    simulate(|| {
        let ours = Endpoint::with_defaults(1);
        let theirs = Endpoint::with_identity(Identity { cluster: 8, ..identity(2) }, defaults());
        ours.knows(2, &theirs);
        ours.expect_refused_by(2, ConnectionRefusal::Cluster);
        theirs.expect_to_refuse(ConnectionRefusal::Cluster);
    });
}

#[test]
fn wrong_node_at_peer_address_is_detected() {
    simulate(|| {
        let [one, three] = [1, 3].map(Endpoint::with_defaults);
        one.knows(2, &three);
        one.expect_refused_by(2, ConnectionRefusal::OtherNode);
    });
}

#[test]
fn wrong_protocol_at_peer_address_is_detected() {
    simulate(|| {
        let (listener, one) = (TcpListener::bind(ANY_PORT).unwrap(), Endpoint::with_defaults(1));
        one.transport.set_peer(N2, listener.local_addr().unwrap().to_string());
        let (mut socket, _) = listener.accept().unwrap();
        socket.write_all(&[b'S'; 100]).unwrap();
        one.expect_refused_by(2, ConnectionRefusal::WrongProtocol);
    });
}

#[test]
fn wiped_node_is_refused_by_former_peers() {
    simulate(|| {
        let (one, _) = Endpoint::pair(&defaults());
        let two = wiped(2);
        two.knows(1, &one);
        one.knows(2, &two);
        two.expect_refused_by(1, ConnectionRefusal::Incarnation);
        one.expect_refused_by(2, ConnectionRefusal::Incarnation);
        one.expect_to_refuse(ConnectionRefusal::Incarnation);

        // It is accepted under a new id.
        let four = wiped(4);
        four.connect(1, &one);
        one.connect(4, &four);
    });
}

#[test]
fn node_that_was_restarted_with_its_disk_is_accepted() {
    simulate(|| {
        let (one, _) = Endpoint::pair(&defaults());
        let again = Endpoint::with_defaults(2);
        again.connect(1, &one);
        one.knows(2, &again);
        one.send_until_heard(1, 2, &again);
    });
}

/// Without the file, a node forgets the incarnations of its peers when it restarts. A wiped node and a lagging one that
/// restart together could then elect a leader without an acknowledged write.
#[test]
fn incarnations_file_is_required_by_default() {
    simulate(|| {
        let error = TcpTransport::bind(ANY_PORT, identity(1), defaults(), log::to_trace()).unwrap_err();
        assert!(matches!(error, TcpError::NoIncarnationsFile), "{error}");
        assert!(error.to_string().contains("`TcpOptions::incarnations`"), "{error}");
    });
}

#[test]
fn wiped_node_is_refused_by_restarted_peers() {
    simulate(|| {
        let file = Path::new("/data/incarnations");
        file_system().create_directories(file.parent().unwrap()).unwrap();
        let tcp = TcpOptions { incarnations: Some(file.into()), ..defaults() };
        Endpoint::new(1, tcp.clone()).connect(2, &Endpoint::with_defaults(2));

        let (one, two) = (Endpoint::new(1, tcp.clone()), wiped(2));
        two.knows(1, &one);
        two.expect_refused_by(1, ConnectionRefusal::Incarnation);
        drop(one);

        files::write(file, b"scribble");
        let error = TcpTransport::bind(ANY_PORT, identity(1), tcp, log::to_trace()).unwrap_err();
        assert!(matches!(error, TcpError::Incarnations { .. }), "{error}");
    });
}

/// Each copy has intact data, but together they could vote twice.
#[test]
fn two_processes_with_the_same_data_are_refused_until_one_stops() {
    simulate(|| {
        let tcp = TcpOptions { timeout: 450 * MILLISECOND, ..with_backoff(100 * MILLISECOND) };
        let ((peer, original), copy) = (Endpoint::pair(&tcp), Endpoint::new(2, tcp));
        copy.knows(1, &peer);
        let is_refused = |two: &Endpoint| two.peer(1).refused(ConnectionRefusal::DuplicateNode) > 0;
        wait_until("both are told", || is_refused(&original) && is_refused(&copy));
        peer.expect_to_refuse(ConnectionRefusal::DuplicateNode);
        copy.transport.stop();
        // The peer remembers a process for four times the timeout of a handshake, which is 300 ms.
        takes(SECOND..1400 * MILLISECOND, || original.send_until_heard(2, 1, &peer));
    });
}

#[test]
fn refused_peer_is_not_accepted_until_it_is_set_again() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        one.transport.refuse_peer(N2);
        two.expect_refused_by(1, ConnectionRefusal::Removed);
        assert_eq!(one.statistics().connections, 0, "the open connection was closed");
        one.knows(2, &two);
        two.wait_until_connected(1);
    });
}

#[test]
fn transport_without_protection_listens_only_on_loopback() {
    simulate(|| {
        let bind = |options| bind("0.0.0.0:0", identity(1), options, log::to_trace());
        let error = bind(defaults()).unwrap_err();
        assert!(matches!(error, TcpError::Unprotected(_)), "{error}");
        for told in ["0.0.0.0:0", "TcpOptions::secret", "TcpOptions::tls", "TcpOptions::insecure"] {
            assert!(error.to_string().contains(told), "{told} is missing: {error}");
        }
        assert!(bind(TcpOptions { insecure: true, ..defaults() }).is_ok());
        assert!(bind(secured()).is_ok());
    });
}

#[test]
fn bind_fails_with_a_used_address_a_wrong_id_or_wrong_options() {
    simulate(|| {
        let bind = |address, node, options| bind(address, identity(node), options, log::to_trace());
        let _taken = bind("127.0.0.1:7000", 1, defaults()).unwrap();
        assert!(matches!(bind("127.0.0.1:7000", 2, defaults()), Err(TcpError::Listen(_))));
        assert!(matches!(bind(ANY_PORT, 0, defaults()), Err(TcpError::Identity)));
        let wrong = TcpOptions { max_queue_bytes: 0, ..defaults() };
        assert!(matches!(bind(ANY_PORT, 1, wrong), Err(TcpError::Options(_))));
    });
}
