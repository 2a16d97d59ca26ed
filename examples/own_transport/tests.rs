//! Tests the transport and the state machine without a cluster.

use std::{collections::BTreeMap, os::unix::net::UnixListener, sync::Arc};

use quorate_node::{
    Node,
    consensus::{
        Bytes, Entries, Entry, EntryId, Envelope, LogIndex, MemStorage, Message, NodeId, Term, wire,
    },
    transport::Transport as _,
};
use quorate_typed::encode;

use crate::{
    Result,
    protocol::{Member, Reply, TIMEOUT, read_frame, write_frame},
    state::{Command, Numbers, State},
    transport::{Network, UnixTransport},
};

const OWN: NodeId = NodeId(1);

/// Starts the only voter of a cluster. Also returns a second transport, for the test to send with.
fn start() -> Result<(Node<Numbers>, UnixTransport)> {
    let network = Arc::new(Network::new(Member { id: OWN, address: "unused".into() }));
    let transport = || UnixTransport { network: Arc::clone(&network), queues: BTreeMap::new() };
    let numbers = Numbers { state: State::default(), network: Arc::clone(&network) };
    let node = Node::start(OWN, numbers, MemStorage::with_voters([OWN]), transport())?;
    network.inbox.get_or_init(|| Box::new(node.handle()));
    Ok((node, transport()))
}

#[test]
fn unknown_command_is_rejected_and_does_not_stop_the_node() -> Result {
    let (node, _) = start()?;
    let propose = |command: Bytes| node.handle().propose(command).wait(60 * TIMEOUT);
    assert!(propose("garbage".into())?.applied().is_none());
    let next = encode(&Command::Next { client: 1, sequence: 1 })?;
    assert_eq!(propose(next)?.into_result()?, Some(1));
    Ok(())
}

#[test]
fn heartbeat_does_not_queue_behind_entries() -> Result {
    let directory = tempfile::tempdir()?;
    let peer = Member { id: NodeId(2), address: directory.path().join("peer") };
    let listener = UnixListener::bind(&peer.address)?;
    let (_node, mut transport) = start()?;
    transport.network.set_member(&peer);

    let entries = Entries::try_from(vec![Entry::command(EntryId::new(1, 1), "x")])?;
    let append = Message::AppendRequest { previous: EntryId::ZERO, entries, commit: LogIndex::ZERO };
    let heartbeat =
        Message::Heartbeat { commit: LogIndex::ZERO, leader_commit: LogIndex::ZERO, echo: Bytes::new() };
    let envelope = |message| Envelope { from: OWN, to: peer.id, term: Term(1), message };
    transport.send(&mut vec![envelope(append), envelope(heartbeat)]);
    // Each connection closes after its last message.
    drop(transport);

    let (stream, _) = listener.accept()?;
    read_frame(&stream)?;
    write_frame(&stream, &encode(&Reply::Ok(0))?)?;
    wire::decode(read_frame(&stream)?)?;
    assert!(read_frame(&stream).is_err(), "both messages used the same connection");
    Ok(())
}
