//! The Unix socket transport. The main loop only enqueues messages, and one thread per queue writes them to a
//! socket.

use std::{
    collections::BTreeMap,
    io::Read,
    mem,
    os::unix::net::UnixStream,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        mpsc::{self, SyncSender},
    },
    thread,
};

use quorate_node::{
    consensus::{BytesMut, Envelope, Message, NodeId, SnapshotData, SnapshotStatus, wire},
    transport::{Inbox, Transport},
};

use crate::{
    Result,
    protocol::{MAX_FRAME_BYTES, Member, Request, read_frame, write_frame},
};

const QUEUE_LENGTH: usize = 256;
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) struct UnixTransport {
    pub(crate) network: Arc<Network>,
    pub(crate) queues: BTreeMap<(NodeId, Lane), SyncSender<Envelope>>,
}

/// Each peer has a queue and a connection per lane, so that large messages do not delay heartbeats and votes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Control,
    Entries,
    Snapshots,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other messages are small")]
impl Transport for UnixTransport {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        for envelope in messages.drain(..) {
            let lane = match envelope.message {
                Message::AppendRequest { .. } | Message::Propose { .. } => Lane::Entries,
                Message::SnapshotRequest { .. } => Lane::Snapshots,
                _ => Lane::Control,
            };
            let queue = self.queues.entry((envelope.to, lane));
            let queue = queue.or_insert_with(|| spawn_sender(Arc::clone(&self.network)));
            // Drop the message if the queue is full.
            drop(queue.try_send(envelope));
        }
    }

    fn max_message_bytes(&self) -> usize {
        MAX_FRAME_BYTES
    }
}

fn spawn_sender(network: Arc<Network>) -> SyncSender<Envelope> {
    let (queue, envelopes) = mpsc::sync_channel::<Envelope>(QUEUE_LENGTH);
    thread::spawn(move || {
        let inbox = network.inbox.wait();
        let mut connection = None;
        for mut envelope in envelopes {
            if let Message::SnapshotRequest { snapshot, .. } = &mut envelope.message {
                let data = mem::take(&mut snapshot.data);
                let status = network.send_snapshot(&envelope, &data);
                inbox.report_snapshot(envelope.to, status.unwrap_or(SnapshotStatus::Failure));
            } else {
                connection = network.send(connection, &envelope).ok();
                if connection.is_none() {
                    inbox.report_unreachable(envelope.to);
                }
            }
        }
    });
    queue
}

/// State shared by the transport's threads.
pub(crate) struct Network {
    own: Member,
    members: Mutex<BTreeMap<NodeId, Member>>,
    /// The node's handle. Set after startup, because the transport must be created before the node.
    pub(crate) inbox: OnceLock<Box<dyn Inbox>>,
}

impl Network {
    pub(crate) fn new(own: Member) -> Self {
        Self { own, members: Mutex::default(), inbox: OnceLock::new() }
    }

    pub(crate) fn set_member(&self, member: &Member) {
        self.members().insert(member.id, member.clone());
    }

    /// Delivers a peer's messages to the node until the connection fails. They may be meant for a node that
    /// had this address before it lost its disk. The node drops those, because `envelope.to` is not its ID.
    pub(crate) fn receive(&self, stream: &UnixStream) -> Result {
        loop {
            let mut envelope = wire::decode(read_frame(stream)?)?;
            if let Message::SnapshotRequest { snapshot, .. } = &mut envelope.message {
                snapshot.data = receive_snapshot(stream)?;
            }
            self.inbox.wait().deliver(envelope);
        }
    }

    /// Sends a message, connecting first if necessary. Returns the connection for reuse.
    fn send(&self, connection: Option<UnixStream>, envelope: &Envelope) -> Result<UnixStream> {
        let stream = match connection {
            Some(stream) => stream,
            None => {
                let peer = self.members().get(&envelope.to).cloned().ok_or("unknown peer address")?;
                peer.call(&Request::Hello(self.own.clone()))?.1
            }
        };
        let mut bytes = BytesMut::new();
        wire::encode(envelope, &mut bytes)?;
        write_frame(&stream, &bytes)?;
        Ok(stream)
    }

    /// Sends a snapshot. It may not fit in a frame, so its data follows the message in chunks, terminated by
    /// an empty chunk.
    fn send_snapshot(&self, envelope: &Envelope, data: &SnapshotData) -> Result<SnapshotStatus> {
        let stream = self.send(None, envelope)?;
        let mut reader = data.open()?;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = reader.read(&mut chunk)?;
            write_frame(&stream, &chunk[..length])?;
            if length == 0 {
                read_frame(&stream)?; // wait for the receiver's acknowledgment
                return Ok(SnapshotStatus::Finish);
            }
            self.inbox.wait().report_snapshot(envelope.to, SnapshotStatus::InProgress);
        }
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<NodeId, Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Buffers the snapshot chunks in memory. For a large state, use a file and `SnapshotData::from_source`.
fn receive_snapshot(stream: &UnixStream) -> Result<SnapshotData> {
    let mut data = Vec::new();
    loop {
        let chunk = read_frame(stream)?;
        if chunk.is_empty() {
            write_frame(stream, &[])?;
            return Ok(data.into());
        }
        data.extend_from_slice(&chunk);
    }
}
