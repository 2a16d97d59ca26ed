//! Who is let in, and what those are told who are not.

use std::{fs, path::PathBuf};

use quorate::{
    NodeId,
    transport::tcp::{ConnectionRefusal, Identity, Secret, TcpError, TcpOptions, TcpTransport},
};

use crate::tcp::{
    support::{
        cluster::{identity, in_memory, logger},
        recorder::Endpoint,
    },
    unauthenticated::{Hello, stranger, until_closed},
    wait::eventually,
};

/// Where an answer says why not.
const WORD: usize = 10;

/// Waits until `endpoint` has counted that its calls to `node` end for this reason.
pub(crate) fn expect_refused(endpoint: &Endpoint, node: u64, reason: ConnectionRefusal) {
    eventually(reason.name(), || (endpoint.peer(node).refused(reason) > 0).then_some(()));
    assert!(!endpoint.peer(node).is_connected);
}

#[test]
fn each_way_to_be_wrong_is_answered_with_its_reason() {
    let endpoint = Endpoint::new(1, TcpOptions::default());
    endpoint.transport.set_peer(NodeId(2), "127.0.0.1:1");
    let good = Hello::GOOD;
    assert_eq!(until_closed_after_answer(&endpoint, good), 0);
    let wrong = [
        (Hello { version: 2, ..good }, ConnectionRefusal::Version),
        (Hello { cluster: 8, ..good }, ConnectionRefusal::Cluster),
        (Hello { other: 3, ..good }, ConnectionRefusal::OtherNode),
        (Hello { node: 1, ..good }, ConnectionRefusal::OtherNode),
        (Hello { node: 0, ..good }, ConnectionRefusal::OtherNode),
        (Hello { incarnation: 9, ..good }, ConnectionRefusal::Incarnation),
        (Hello { word: 77, ..good }, ConnectionRefusal::Foreign),
    ];
    for (hello, reason) in wrong {
        let before = endpoint.statistics().refused(reason);
        let word = until_closed(stranger(&endpoint, &hello.to_bytes()))[WORD];
        assert_ne!(word, 0, "{reason:?}");
        eventually(reason.name(), || (endpoint.statistics().refused(reason) == before + 1).then_some(()));
    }
}

fn until_closed_after_answer(endpoint: &Endpoint, hello: Hello) -> u8 {
    let socket = stranger(endpoint, &hello.to_bytes());
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    until_closed(socket)[WORD]
}

#[test]
fn nodes_of_two_clusters_refuse_each_other() {
    let ours = Endpoint::new(1, TcpOptions::default());
    let theirs = Endpoint::with_identity(Identity { cluster: 8, ..identity(2) }, TcpOptions::default());
    ours.knows(2, &theirs);
    expect_refused(&ours, 2, ConnectionRefusal::Cluster);
    eventually("they too", || (theirs.statistics().refused(ConnectionRefusal::Cluster) > 0).then_some(()));
}

#[test]
fn another_node_at_the_address_is_not_taken_for_the_peer() {
    let (one, three) = (Endpoint::new(1, TcpOptions::default()), Endpoint::new(3, TcpOptions::default()));
    one.knows(2, &three);
    expect_refused(&one, 2, ConnectionRefusal::OtherNode);
}

#[test]
fn something_else_at_the_address_is_not_taken_for_the_peer() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let _said = std::io::Write::write_all(&mut socket, &[b'S'; 100]);
        }
    });
    let endpoint = Endpoint::new(1, TcpOptions::default());
    endpoint.transport.set_peer(NodeId(2), address);
    eventually("it is refused", || {
        let refused = |reason| endpoint.peer(2).refused(reason);
        // It closes with our hello unread, which may overtake what it has said.
        (refused(ConnectionRefusal::Foreign) + refused(ConnectionRefusal::Broken) > 0).then_some(())
    });
    assert!(!endpoint.peer(2).is_connected);
}

#[test]
fn c17_a_node_that_lost_its_disk_is_refused_by_all_who_have_met_it() {
    let (one, two) = Endpoint::pair(&TcpOptions::default());
    one.wait_until_connected(2);
    two.wait_until_connected(1);
    drop(two);
    let wiped = Endpoint::with_identity(Identity { incarnation: 9, ..identity(2) }, TcpOptions::default());
    wiped.knows(1, &one);
    one.knows(2, &wiped);
    expect_refused(&wiped, 1, ConnectionRefusal::Incarnation);
    expect_refused(&one, 2, ConnectionRefusal::Incarnation);
    eventually("callers too", || {
        (one.statistics().refused(ConnectionRefusal::Incarnation) > 0).then_some(())
    });

    // The way out: another id.
    let anew = Endpoint::with_identity(Identity { incarnation: 9, ..identity(4) }, TcpOptions::default());
    anew.knows(1, &one);
    one.knows(4, &anew);
    anew.wait_until_connected(1);
    one.wait_until_connected(4);
}

#[test]
fn a_node_that_was_restarted_with_its_disk_is_let_in() {
    let (one, two) = Endpoint::pair(&TcpOptions::default());
    one.wait_until_connected(2);
    drop(two);
    let again = Endpoint::new(2, TcpOptions::default());
    again.knows(1, &one);
    one.knows(2, &again);
    again.wait_until_connected(1);
    one.wait_until_connected(2);
}

struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

/// An earlier version of this library had this bug: by default, a node forgot the incarnations of its peers when it
/// restarted. An emptied node and a lagging one restarted together, and elected a leader without an acknowledged write.
#[test]
fn c17_a_transport_forgets_incarnations_only_if_it_is_told_to() {
    let error = TcpTransport::bind("127.0.0.1:0", identity(1), TcpOptions::default(), logger()).unwrap_err();
    assert!(matches!(error, TcpError::NoIncarnationsFile), "{error}");
    assert!(error.to_string().contains("`TcpOptions::incarnations`"), "{error}");
}

#[test]
fn c17_a_node_that_lost_its_disk_is_refused_by_peers_that_were_restarted_meanwhile() {
    let folder = Folder(std::env::temp_dir().join(format!("quorate-handshakes-{}", std::process::id())));
    fs::create_dir_all(&folder.0).unwrap();
    let tcp = TcpOptions { incarnations: Some(folder.0.join("incarnations")), ..TcpOptions::default() };
    let (one, two) = (Endpoint::new(1, tcp.clone()), Endpoint::new(2, TcpOptions::default()));
    one.knows(2, &two);
    one.wait_until_connected(2);
    drop((one, two));

    let one = Endpoint::new(1, tcp.clone());
    let wiped = Endpoint::with_identity(Identity { incarnation: 9, ..identity(2) }, TcpOptions::default());
    wiped.knows(1, &one);
    expect_refused(&wiped, 1, ConnectionRefusal::Incarnation);
    drop(one);

    fs::write(folder.0.join("incarnations"), "scribble").unwrap();
    let error = TcpTransport::bind("127.0.0.1:0", identity(1), tcp, logger()).unwrap_err();
    assert!(matches!(error, TcpError::Incarnations { .. }), "{error}");
}

#[test]
fn a_node_that_is_refused_is_not_let_in_until_it_is_named_again() {
    let (one, mut two) = Endpoint::pair(&TcpOptions::default());
    two.send_until_heard(2, 1, &one);
    one.transport.refuse_peer(NodeId(2));
    expect_refused(&two, 1, ConnectionRefusal::Removed);
    assert_eq!(one.statistics().connections, 0, "the open connection was closed");
    one.knows(2, &two);
    two.wait_until_connected(1);
}

#[test]
fn a_transport_without_protection_listens_only_where_no_other_machine_reaches_it() {
    let bind = |options| TcpTransport::bind("0.0.0.0:0", identity(1), in_memory(options), logger());
    let error = bind(TcpOptions::default()).unwrap_err();
    assert!(matches!(error, TcpError::Unprotected(_)), "{error}");
    let error = error.to_string();
    for told in ["0.0.0.0:0", "TcpOptions::secret", "TcpOptions::tls", "TcpOptions::insecure"] {
        assert!(error.contains(told), "{told} is missing: {error}");
    }
    assert!(bind(TcpOptions { insecure: true, ..TcpOptions::default() }).is_ok());
    let secret = Some(Secret::from_bytes("known to all nodes").unwrap());
    assert!(bind(TcpOptions { secret, ..TcpOptions::default() }).is_ok());
}

#[test]
fn what_cannot_listen_says_so() {
    let taken = Endpoint::new(1, TcpOptions::default());
    let bind = |address: String, node| {
        TcpTransport::bind(address, identity(node), in_memory(TcpOptions::default()), logger())
    };
    assert!(matches!(bind(taken.address(), 2), Err(TcpError::Listen(_))));
    assert!(matches!(bind("127.0.0.1:0".to_owned(), 0), Err(TcpError::Identity)));
    let tcp = TcpOptions { max_queue_bytes: 0, ..TcpOptions::default() };
    let unsound = TcpTransport::bind("127.0.0.1:0", identity(1), in_memory(tcp), logger());
    assert!(matches!(unsound, Err(TcpError::Options(_))));
}
