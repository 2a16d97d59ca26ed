//! A node to which this one sends messages.

pub(crate) mod queue;
pub(crate) mod writer;

use std::{
    collections::VecDeque,
    io, iter, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use slog::{Logger, debug, info, o};

use super::{
    connect_error::ConnectError,
    options::TcpOptions,
    pacer::BaseDelay,
    sockets::{OpenSocket, Socket, Sockets},
    statistics::{Dropped, PeerCounters, add},
};
use crate::{
    consensus::NodeId,
    env::{
        channel::{Receiver, Sender, bounded},
        sync::Mutex,
    },
    health::{Conditions, Kind, raise},
    util::backoff::Backoff,
};
use queue::{GroupMessage, Queue, Queued};
use writer::{BATCH_BYTES, PeerWriter};

/// A node to which this one sends messages, with its address, its queue and its statistics.
pub(crate) struct Peer {
    pub(super) id: NodeId,
    addresses: Mutex<Addresses>,
    pub(super) queue: Mutex<Queue>,
    max_queue_bytes: usize,
    /// The open connection, or `None`. A thread that writes holds the lock.
    pub(super) writer: Mutex<Option<PeerWriter>>,
    /// Whether the poller has to write.
    pub(super) needs_write: AtomicBool,
    /// Whether a thread connects to the peer, or the poller has the connection.
    pub(super) is_served: AtomicBool,
    /// The pauses between attempts to connect.
    pub(super) backoff: Mutex<Backoff>,
    /// The pauses after snapshots that could not be sent.
    pub(super) snapshot_backoff: Mutex<Backoff>,
    /// Ends the current pause, or skips the next one.
    retry: (Sender<()>, Receiver<()>),
    pub(super) snapshot: SnapshotSlot,
    pub(super) base_delay: Mutex<BaseDelay>,
    /// The open connections to the peer.
    pub(super) sockets: Sockets<()>,
    /// Whether a connection from the peer has ended since it was last reported as down.
    pub(super) has_disconnected: AtomicBool,
    pub(super) is_connected: AtomicBool,
    /// The round-trip time in microseconds, or 0 if it is not known.
    pub(super) round_trip: AtomicU64,
    pub(super) counters: Arc<PeerCounters>,
    pub(super) conditions: Conditions,
    /// The maximum time until the next attempt to connect.
    max_backoff: Duration,
    pub(super) logger: Logger,
}

/// The addresses at which a peer may be reached. They differ if this node learns of two moves in the wrong
/// order: first the peer connects and announces its latest address, and then the directory contains the one
/// before.
struct Addresses {
    /// The address that was [set](Peer::move_to).
    set: String,
    /// The latest address that the peer has announced itself.
    announced: Option<String>,
    /// Whether the announced address is used, and not the one that was set.
    uses_announced: bool,
}

impl Addresses {
    fn current(&self) -> &String {
        match &self.announced {
            Some(announced) if self.uses_announced => announced,
            _ => &self.set,
        }
    }
}

/// The snapshot that is being sent, and the waiting ones, at most one for each group.
#[derive(Default)]
pub(super) struct SnapshotSlot(Mutex<SlotState>);

#[derive(Default)]
struct SlotState {
    waiting: VecDeque<GroupMessage>,
    in_progress: Option<GroupMessage>,
    /// Whether a thread sends them. It ends when none is left.
    has_thread: bool,
}

impl Peer {
    pub(super) fn new(
        id: NodeId,
        address: String,
        options: &TcpOptions,
        conditions: &Conditions,
        backoff: Backoff,
        counters: Arc<PeerCounters>,
    ) -> Self {
        let logger = conditions.logger().new(o!("peer" => id.to_string()));
        Self {
            id,
            addresses: Mutex::new(Addresses { set: address, announced: None, uses_announced: false }),
            queue: Mutex::default(),
            max_queue_bytes: options.max_queue_bytes,
            needs_write: AtomicBool::new(false),
            is_served: AtomicBool::new(false),
            snapshot_backoff: Mutex::new(backoff.clone()),
            backoff: Mutex::new(backoff),
            retry: bounded(1),
            writer: Mutex::default(),
            snapshot: SnapshotSlot::default(),
            base_delay: Mutex::default(),
            sockets: Sockets::new(),
            has_disconnected: AtomicBool::new(false),
            is_connected: AtomicBool::new(false),
            round_trip: AtomicU64::new(0),
            counters,
            conditions: conditions.about(id).with_logger(logger.clone()),
            max_backoff: options.overrides.max_backoff,
            logger,
        }
    }

    pub(super) fn address(&self) -> String {
        self.addresses.lock().current().clone()
    }

    /// Changes the address of the peer, and closes the connections to the old one.
    pub(super) fn move_to(&self, address: String) {
        {
            let mut addresses = self.addresses.lock();
            let is_unchanged = *addresses.current() == address;
            addresses.set = address;
            addresses.uses_announced = false;
            if is_unchanged {
                return;
            }
        }
        self.sockets.close_all();
        self.retry_now();
    }

    /// Records the address that the peer has announced itself. It is tried too if the peer is not reached at
    /// another one.
    pub(super) fn record_announced(&self, address: String) {
        self.addresses.lock().announced = Some(address);
    }

    /// Has the next attempt to connect use the other address, if there is one, because this attempt has
    /// failed.
    pub(super) fn try_other_address(&self) {
        let mut addresses = self.addresses.lock();
        addresses.uses_announced = !addresses.uses_announced && addresses.announced.is_some();
    }

    /// Adds a socket that was connected to `address`. Returns `None` if the peer has [moved](Self::move_to)
    /// since then, because `move_to` closes only the sockets that were added before.
    ///
    /// # Errors
    /// Returns an error if the peer is closed.
    pub(super) fn add_socket(&self, socket: &Socket, address: &str) -> io::Result<Option<OpenSocket<()>>> {
        let open = self.sockets.add(socket, ())?;
        let is_current = self.addresses.lock().current() == address;
        Ok(is_current.then_some(open))
    }

    /// Queues a message for [`send_queued`](Self::send_queued). Returns it if the queue is full.
    pub(super) fn enqueue(&self, queued: Queued) -> Option<Queued> {
        let dropped = self.queue.lock().push(queued, self.max_queue_bytes);
        self.drop_messages(Dropped::QueueFull, dropped.is_some().into());
        dropped
    }

    /// Sends the queued messages if they are few, and the connection is free. Returns `false` if the poller
    /// has to be woken for them.
    pub(super) fn send_queued(&self) -> bool {
        let (count, bytes) = self.queue.lock().length();
        let is_done = count == 0
            || match self.writer.try_lock().as_deref_mut() {
                // The poller writes when it has a new connection.
                Some(None) => true,
                Some(Some(writer)) if bytes <= BATCH_BYTES && !writer.is_busy() => {
                    // After an error, the poller gets one too, and closes the connection.
                    writer.write(self).is_ok_and(|has_more| !has_more)
                }
                // A thread that is writing may have missed the new messages.
                Some(Some(_)) | None => false,
            };
        is_done || self.needs_write.swap(true, Ordering::SeqCst)
    }

    /// Removes the waiting messages, because there is no connection, and returns them.
    pub(super) fn drop_waiting(&self) -> Vec<Queued> {
        let mut queue = mem::take(&mut *self.queue.lock());
        let dropped: Vec<_> = iter::from_fn(|| queue.pop(true)).collect();
        self.drop_messages(Dropped::Disconnected, dropped.len());
        dropped
    }

    /// Waits before the next attempt to connect.
    pub(super) fn pause(&self) {
        let wait = self.backoff.lock().next();
        let _is_early = self.retry.1.recv_timeout(wait);
    }

    /// Ends the current pause, or skips the next one.
    pub(super) fn retry_now(&self) {
        let _is_new = self.retry.0.try_send(());
    }

    pub(super) fn drop_messages(&self, reason: Dropped, count: usize) {
        if count > 0 {
            self.counters.dropped.add(reason.code(), count as u64);
        }
    }

    /// Records a failed attempt to connect.
    pub(super) fn record_failure(&self, error: &ConnectError) {
        let reason = error.refusal();
        add(&self.counters.failed_attempts, 1);
        self.counters.refused.add(reason.code(), 1);

        let peer = self.id;
        let address = self.address();
        let interval = self.max_backoff;
        raise!(
            self.conditions.after(reason.delay()),
            Kind::Disconnected,
            "cannot connect to {peer} at {address}, retrying every {interval:.0?}: {error}"
        );
    }

    /// Records a successful attempt to connect.
    pub(super) fn record_connected(&self) {
        let is_first = self.counters.connections.fetch_add(1, Ordering::Relaxed) == 0;
        self.is_connected.store(true, Ordering::Relaxed);
        let peer = self.id;
        let address = self.address();
        let is_logged = self.conditions.clear(Kind::Disconnected);
        // In a healthy cluster, every server connects to every other, so the first connection is not worth a
        // message at a higher level.
        if is_first || is_logged {
            debug!(self.logger, "connected to {peer} at {address}");
        } else {
            info!(self.logger, # "resolved", "connected to {peer} at {address} again");
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sockets.is_closed()
    }

    /// Stops sending to the peer, and ends the threads that connect to it or send it snapshots.
    pub(super) fn close(&self) {
        self.sockets.close();
        self.retry_now();
        self.conditions.forget();
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }
}

impl SnapshotSlot {
    /// Adds a snapshot, unless one of its group is being sent. If a newer one replaced it, the transfer would
    /// have to start again, and might never finish. When the current transfer ends, the transport reports
    /// that to the node, which then offers another snapshot if the peer still needs one.
    ///
    /// Returns whether the new snapshot replaces another one. That happens to one that is being sent if it is
    /// from an earlier term, because the receiver would ignore it.
    pub(super) fn put(&self, snapshot: GroupMessage) -> bool {
        let mut state = self.0.lock();
        let in_progress = state.in_progress.as_ref().filter(|other| other.group == snapshot.group);
        if in_progress.is_some_and(|other| other.envelope.term >= snapshot.envelope.term) {
            return false;
        }
        let mut superseded = in_progress.is_some();
        if let Some(other) = state.waiting.iter_mut().find(|other| other.group == snapshot.group) {
            *other = snapshot;
            superseded = true;
        } else {
            state.waiting.push_back(snapshot);
        }
        superseded
    }

    /// Returns whether the caller has to start a thread, which calls [`take`](Self::take) until that returns
    /// `None`.
    pub(super) fn needs_thread(&self) -> bool {
        !mem::replace(&mut self.0.lock().has_thread, true)
    }

    /// Returns the next snapshot to send.
    pub(super) fn take(&self) -> Option<GroupMessage> {
        let mut state = self.0.lock();
        state.in_progress = state.waiting.pop_front();
        state.has_thread = state.in_progress.is_some();
        state.in_progress.clone()
    }

    /// Returns whether the snapshot that is being sent is obsolete.
    pub(super) fn is_superseded(&self) -> bool {
        let state = self.0.lock();
        let is_of_group = |other: &GroupMessage| {
            state.in_progress.as_ref().is_some_and(|in_progress| in_progress.group == other.group)
        };
        state.waiting.iter().any(is_of_group)
    }

    /// Ends the current transfer, whether it was successful or not. Returns its snapshot, if there was one.
    pub(super) fn finish(&self) -> Option<GroupMessage> {
        self.0.lock().in_progress.take()
    }
}

#[cfg(test)]
mod tests {
    use crate::env::net::{TcpListener, TcpStream};

    use slog::Discard;

    use super::*;

    #[test]
    fn a_connection_to_the_old_address_is_not_used_if_the_peer_has_moved_meanwhile() {
        let logger = Logger::root(Discard, o!());
        let peer = Peer::new(
            NodeId(2),
            "old".to_owned(),
            &TcpOptions::default(),
            &Conditions::new(logger),
            Backoff::new(Duration::from_secs(1), Duration::from_secs(1), 1),
            Arc::default(),
        );
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = Socket::new(
            TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(60)).unwrap(),
        );
        assert!(peer.add_socket(&socket, "old").unwrap().is_some());
        peer.move_to("new".to_owned());
        assert!(peer.add_socket(&socket, "old").unwrap().is_none());
        assert_eq!(peer.sockets.len(), 0);
    }
}
