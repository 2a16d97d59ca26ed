//! What an operator reads of a transport that lacks its node, an address, or a peer.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use quorate::{
    NodeId,
    consensus::{Envelope, SnapshotStatus},
    transport::{
        Inbox, Transport as _,
        tcp::{TcpOptions, TcpTransport},
    },
};

use crate::{
    log::Log,
    server::free_addresses,
    tcp::{
        support::{
            cluster::{identity, in_memory},
            recorder::{Endpoint, notice},
        },
        wait::eventually,
    },
};

#[test]
fn a_transport_whose_messages_no_node_takes_says_what_is_missing_and_when_it_is_there() {
    let log = Log::default();
    let unattached =
        TcpTransport::bind("127.0.0.1:0", identity(1), in_memory(TcpOptions::default()), log.logger())
            .unwrap();
    let mut other = Endpoint::new(2, TcpOptions::default());
    other.transport.set_peer(NodeId(1), unattached.local_address().to_string());
    let mut number = 0;
    eventually("it says what is missing", || {
        number += 1;
        other.send(notice(2, 1, number));
        (log.count("`TcpTransport::attach`") > 0).then_some(())
    });

    unattached.attach(Nobody);
    unattached.attach(Nobody);
    assert_eq!(log.count("`TcpTransport::attach`"), 1);
}

#[test]
fn a_peer_without_an_address_is_named_until_there_is_one() {
    let log = Log::default();
    let transport =
        TcpTransport::bind("127.0.0.1:0", identity(1), in_memory(TcpOptions::default()), log.logger())
            .unwrap();
    let mut sender = transport.sender();
    eventually("it says which address is missing", || {
        sender.send(&mut vec![notice(1, 2, 1)]);
        (log.count("cannot send messages to n2") > 0).then_some(())
    });
    transport.set_peer(NodeId(2), "127.0.0.1:1");
    transport.set_peer(NodeId(2), "127.0.0.1:2");
    assert_eq!((log.count("is not known"), log.count("n2 is at ")), (1, 2));
}

#[test]
fn a_peer_that_is_absent_for_seconds_is_one_warning_until_it_is_there() {
    let log = Log::default();
    let transport =
        TcpTransport::bind("127.0.0.1:0", identity(1), in_memory(TcpOptions::default()), log.logger())
            .unwrap();
    let [address] = free_addresses();
    transport.set_peer(NodeId(2), &address);
    eventually("it says who is absent", || {
        (log.count(&format!("cannot connect to n2 at {address}")) > 0).then_some(())
    });
    let peer =
        TcpTransport::bind(&address, identity(2), in_memory(TcpOptions::default()), Log::default().logger())
            .unwrap();
    let connected = "connected to n2 again, after ";
    eventually("it says that the peer is there", || (log.count(connected) > 0).then_some(()));
    assert_eq!((log.count("cannot connect"), log.count(connected)), (1, 1), "{:#?}", log.lines());
    drop(peer);
    eventually("it says that the connection is lost", || {
        (log.count("lost the connection to n2") > 0).then_some(())
    });
}

#[test]
fn probes_that_send_nothing_are_not_logged() {
    let tcp = in_memory(TcpOptions { timeout: Duration::from_millis(450), ..TcpOptions::default() });
    let [probed, called] = [(); 2].map(|()| Log::default());
    let transports = [&probed, &called]
        .map(|log| TcpTransport::bind("127.0.0.1:0", identity(1), tcp.clone(), log.logger()).unwrap());
    let connect = |transport: &TcpTransport, bytes: &[u8], closes: bool| {
        let mut socket = TcpStream::connect(transport.local_address()).unwrap();
        let _sent = socket.write_all(bytes);
        let _closed = closes.then(|| socket.shutdown(Shutdown::Write));
        let _ended = socket.read(&mut [0]);
    };
    // Callers that break off are reported only after some seconds. The second transport shows when these are over.
    eventually("the callers that send something are reported", || {
        for closes in [true, false] {
            connect(&transports[0], b"", closes);
            connect(&transports[1], b"q", closes);
        }
        (called.count("broke during the handshake") > 0 && called.count("did not introduce itself") > 0)
            .then_some(())
    });
    assert_eq!(probed.lines().len(), 1, "{:#?}", probed.lines());
}

struct Nobody;

impl Inbox for Nobody {
    fn deliver(&self, _envelope: Envelope) {}
    fn report_unreachable(&self, _node: NodeId) {}
    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
}
