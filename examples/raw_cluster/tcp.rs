//! Runs the same loop with `TcpTransport`, in place of the example's channels.

use std::{collections::BTreeMap, fs, path::Path, thread};

use crossbeam_channel::{Sender, bounded};
use quorate_consensus::{Envelope, Membership, NodeId, SnapshotStatus, discard_logger};
use quorate_node::transport::{Inbox, Transport as _};
use quorate_tcp::{Identity, Secret, TcpOptions, TcpTransport};

use crate::{
    Cluster, Result, Running,
    node::{Input, Node, Request},
    open_log, run_scenario,
};

struct ChannelInbox(Sender<Input>);

impl Inbox for ChannelInbox {
    fn deliver(&self, envelope: Envelope) {
        drop(self.0.try_send(Input::Message(envelope)));
    }

    fn report_unreachable(&self, node: NodeId) {
        drop(self.0.try_send(Input::Unreachable(node)));
    }

    fn report_snapshot(&self, node: NodeId, status: SnapshotStatus) {
        drop(self.0.try_send(Input::SnapshotStatus(node, status)));
    }
}

fn start(id: NodeId, initial: &Membership, data: &Path, secret: Secret) -> Result<(Running, TcpTransport)> {
    let storage = open_log(&data.join("log"), id, initial)?;
    fs::create_dir_all(data.join("incoming"))?;
    // Port 0 means any free port. A real node needs a port that its peers know.
    let address = "127.0.0.1:0";
    let options = TcpOptions {
        address: Some(address.into()),
        secret: Some(secret),
        incarnations: Some(data.join("incarnations")),
        snapshot_directory: Some(data.join("incoming")),
        ..TcpOptions::default()
    };
    let identity = Identity { cluster: 7, node: id, incarnation: storage.incarnation() };
    let transport = TcpTransport::bind(address, identity, options, discard_logger())?;
    let (sender, inbox) = bounded(4096);
    transport.attach(ChannelInbox(sender.clone()));

    let mut tcp = transport.sender();
    let own_transport = transport.clone();
    let node = Node::new(id, storage, move |messages| tcp.send(messages))?;
    let thread = thread::spawn(move || {
        let result = node.run(&inbox);
        own_transport.stop();
        result
    });
    Ok(((sender, thread), transport))
}

/// The scenario includes the transfer of a snapshot, restarts, and a change of members.
#[test]
fn the_scenario_runs_with_disk_storage_and_tcp() {
    let data = tempfile::tempdir().unwrap();
    let secret = Secret::generate().unwrap();
    let mut transports = BTreeMap::<NodeId, TcpTransport>::new();
    run_scenario(|id, initial| {
        let directory = data.path().join(id.to_string());
        let (running, transport) = start(id, initial, &directory, secret.clone())?;
        transports.remove(&id);
        for (peer, other) in &transports {
            // This drops the appends that are still queued for the node. With them, it might not need a
            // snapshot.
            other.remove_peer(id);
            other.set_peer(id, transport.local_address().to_string());
            transport.set_peer(*peer, other.local_address().to_string());
        }
        transports.insert(id, transport);
        Ok(running)
    })
    .unwrap();
}

/// A node that was down during a join does not know the address of the new member.
#[test]
fn a_node_answers_a_peer_whose_address_it_was_not_given() {
    let data = tempfile::tempdir().unwrap();
    let secret = Secret::generate().unwrap();
    let [n1, n2] = [1, 2].map(NodeId);
    let members = Membership::of_voters([n1, n2]);
    let (first, first_transport) = start(n1, &members, &data.path().join("1"), secret.clone()).unwrap();
    let (second, second_transport) = start(n2, &members, &data.path().join("2"), secret).unwrap();
    first_transport.set_peer(n2, second_transport.local_address().to_string());

    let mut cluster = Cluster(BTreeMap::from([(n1, first), (n2, second)]));
    cluster.execute(Request::Put(1, 10)).unwrap();
    assert_eq!(cluster.get(n2, 1).unwrap(), Some(10));
    cluster.stop(n1).unwrap();
    cluster.stop(n2).unwrap();
}
