//! Runs the driver loop over `TcpTransport` instead of channels.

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
    // Port 0 picks any free port. In production, use a port that the peers know.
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

/// The scenario covers snapshot transfer, restarts and membership changes.
#[test]
fn scenario_with_disk_storage_and_tcp() {
    let data = tempfile::tempdir().unwrap();
    let secret = Secret::generate().unwrap();
    let mut transports = BTreeMap::<NodeId, TcpTransport>::new();
    run_scenario(|id, initial| {
        let directory = data.path().join(id.to_string());
        let (running, transport) = start(id, initial, &directory, secret.clone())?;
        transports.remove(&id);
        for (peer, other) in &transports {
            // Drop the appends still queued for the node, which could let it catch up without a snapshot.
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
fn node_responds_to_peer_without_configured_address() {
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
