//! A service process, which runs a node and serves both clients and peers on one socket.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::Arc,
    thread,
};

use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{
    GroupId, Handle, Node,
    consensus::{Membership, NodeId, StorageWriter as _},
    logging,
};
use quorate_typed::{decode, encode};

use crate::{
    Result,
    protocol::{Member, Reply, Request, TIMEOUT, read_frame, write_frame},
    state::{Command, Numbers, State},
    transport::{Network, UnixTransport},
};

pub(crate) fn open_log(directory: &Path) -> Result<DiskLog> {
    let options = DiskOptions { segment_bytes: 1 << 20, ..DiskOptions::default() };
    Ok(DiskLog::open(directory, options, logging::to_stderr(logging::Level::Error))?)
}

/// Returns the node's ID: the random number that the log stored when it was created. A node that loses its log
/// therefore comes back as a different node.
pub(crate) fn node_id(log: &DiskLog) -> NodeId {
    NodeId(log.incarnation())
}

/// Creates a cluster whose only voter is this node. An operator runs this once, before the node's first start.
/// In a start script, it would create a second cluster whenever the node loses its disk.
pub(crate) fn create_cluster(log: &DiskLog) -> Result {
    if log.replica(GroupId::DEFAULT)?.is_some() {
        return Err("the log is not empty; create a cluster only in a new directory".into());
    }
    let id = node_id(log);
    log.group(GroupId::DEFAULT, id, Membership::of_voters([id]))?.sync()?;
    Ok(())
}

/// Starts or restarts a node. With an empty log, it has no members and waits to be added.
pub(crate) fn start(log: &DiskLog, own: &Member) -> Result<Node<Numbers>> {
    // A killed process leaves a stale socket file. Removing it is safe because we hold the log's lock.
    drop(fs::remove_file(&own.address));
    let listener = UnixListener::bind(&own.address)?;
    let network = Arc::new(Network::new(own.clone()));
    let numbers = Numbers { state: State::default(), network: Arc::clone(&network) };
    let transport = UnixTransport { network: Arc::clone(&network), queues: BTreeMap::new() };
    let logger = logging::to_stderr(logging::Level::Error);

    let storage = log.group(GroupId::DEFAULT, own.id, Membership::default())?;
    let node = Node::builder(own.id)
        .logger(logger)
        // Demo only: forces new nodes to catch up from a snapshot.
        .configure(|config| config.raft.max_log_bytes_in_memory = 0)
        .start(numbers, storage, transport)?;
    network.inbox.get_or_init(|| Box::new(node.handle()));

    let handle = node.handle();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = handle.clone();
            let network = Arc::clone(&network);
            thread::spawn(move || serve(&stream, &handle, &network));
        }
    });
    Ok(node)
}

fn serve(stream: &UnixStream, handle: &Handle<Numbers>, network: &Network) -> Result {
    let request = decode(&read_frame(stream)?)?;
    let is_peer = matches!(request, Request::Hello(_));
    let reply: Reply = execute(request, handle, network).map_err(|error| error.to_string());
    write_frame(stream, &encode(&reply)?)?;
    if is_peer && reply.is_ok() { network.receive(stream) } else { Ok(()) }
}

/// Executes a request. All requests are safe to retry, even if a failed attempt took effect.
fn execute(request: Request, handle: &Handle<Numbers>, network: &Network) -> Result<u64> {
    match request {
        Request::Next { client, sequence } => {
            let ticket = handle.propose(encode(&Command::Next { client, sequence })?);
            Ok(ticket.wait_result(TIMEOUT)?.ok_or("stale request")?)
        }
        Request::Last => Ok(handle.query(()).wait_result(TIMEOUT)?),
        Request::Leader => Ok(handle.leader().ok_or("no known leader")?.0),
        Request::Snapshot => Ok(handle.snapshot().wait_result(TIMEOUT)?.0),
        Request::Join(member) => {
            handle.propose(encode(&Command::Register(member.clone()))?).wait_result(TIMEOUT)?;
            handle.add_voter(member.id, TIMEOUT).into_result()?;
            Ok(member.id.0)
        }
        Request::Remove(id) => {
            handle.remove(id, TIMEOUT).into_result()?;
            Ok(id.0)
        }
        Request::Hello(peer) => {
            network.set_member(&peer);
            Ok(peer.id.0)
        }
    }
}
