//! Per-peer state for outgoing messages.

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

/// A remote node that this node sends messages to, with its address, queue and statistics.
pub(crate) struct Peer {
    pub(super) id: NodeId,
    addresses: Mutex<Addresses>,
    pub(super) queue: Mutex<Queue>,
    max_queue_bytes: usize,
    /// The open connection, if any. The lock is held while writing.
    pub(super) writer: Mutex<Option<PeerWriter>>,
    /// Whether the poller has to write.
    pub(super) needs_write: AtomicBool,
    /// Whether a thread is dialing the peer or the poller owns a connection to it.
    pub(super) is_served: AtomicBool,
    /// The backoff between connection attempts.
    pub(super) backoff: Mutex<Backoff>,
    /// The backoff after failed snapshot transfers.
    pub(super) snapshot_backoff: Mutex<Backoff>,
    /// Interrupts the current backoff, or skips the next one.
    retry: (Sender<()>, Receiver<()>),
    pub(super) snapshot: SnapshotSlot,
    pub(super) base_delay: Mutex<BaseDelay>,
    /// The open connections to the peer.
    pub(super) sockets: Sockets<()>,
    /// Whether a connection from the peer has closed since the peer was last reported as down.
    pub(super) has_disconnected: AtomicBool,
    pub(super) is_connected: AtomicBool,
    /// The round-trip time in microseconds, or 0 if it is not known.
    pub(super) round_trip: AtomicU64,
    pub(super) counters: Arc<PeerCounters>,
    pub(super) conditions: Conditions,
    /// The maximum delay between connection attempts.
    max_backoff: Duration,
    pub(super) logger: Logger,
}

/// The candidate addresses for a peer. They differ if this node learns of two address changes out of order:
/// the peer connects and announces its latest address, and then the address directory supplies the previous
/// one.
struct Addresses {
    /// The address that was [set](Peer::move_to).
    set: String,
    /// The address that the peer most recently announced.
    announced: Option<String>,
    /// Whether `announced` is used instead of `set`.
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

/// The snapshot being sent and the queued snapshots, at most one per group.
#[derive(Default)]
pub(super) struct SnapshotSlot(Mutex<SlotState>);

#[derive(Default)]
struct SlotState {
    waiting: VecDeque<GroupMessage>,
    in_progress: Option<GroupMessage>,
    /// Whether a sender thread is running. It exits when the queue is empty.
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

    /// Records the peer's announced address, which serves as a fallback if the peer is unreachable at the
    /// configured one.
    pub(super) fn record_announced(&self, address: String) {
        self.addresses.lock().announced = Some(address);
    }

    /// Switches to the other address, if there is one, after a failed connection attempt.
    pub(super) fn try_other_address(&self) {
        let mut addresses = self.addresses.lock();
        addresses.uses_announced = !addresses.uses_announced && addresses.announced.is_some();
    }

    /// Adds a socket that was connected to `address`. Returns `None` if the peer has [moved](Self::move_to)
    /// to another address in the meantime, since `move_to` could not close a socket that was not added yet.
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

    /// Sends the queued messages directly if they fit in one batch and the connection is not busy. Returns
    /// `false` if the caller must wake the poller to send them.
    pub(super) fn send_queued(&self) -> bool {
        let (count, bytes) = self.queue.lock().length();
        let is_done = count == 0
            || match self.writer.try_lock().as_deref_mut() {
                // Not connected. The poller sends the queue after reconnecting.
                Some(None) => true,
                Some(Some(writer)) if bytes <= BATCH_BYTES && !writer.is_busy() => {
                    // If the write fails, the poller hits an error too and closes the connection.
                    writer.write(self).is_ok_and(|has_more| !has_more)
                }
                // The connection is busy or the queue is too large, so leave the messages to the poller. A
                // thread that is already writing may have missed them.
                Some(Some(_)) | None => false,
            };
        is_done || self.needs_write.swap(true, Ordering::SeqCst)
    }

    /// Drains and returns the queued messages, counting them as dropped for lack of a connection.
    pub(super) fn drop_waiting(&self) -> Vec<Queued> {
        let mut queue = mem::take(&mut *self.queue.lock());
        let dropped: Vec<_> = iter::from_fn(|| queue.pop(true)).collect();
        self.drop_messages(Dropped::Disconnected, dropped.len());
        dropped
    }

    /// Backs off before the next connection attempt.
    pub(super) fn pause(&self) {
        let wait = self.backoff.lock().next();
        let _is_early = self.retry.1.recv_timeout(wait);
    }

    /// Interrupts the current backoff, or skips the next one.
    pub(super) fn retry_now(&self) {
        let _is_new = self.retry.0.try_send(());
    }

    pub(super) fn drop_messages(&self, reason: Dropped, count: usize) {
        if count > 0 {
            self.counters.dropped.add(reason.code(), count as u64);
        }
    }

    /// Records a failed connection attempt.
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

    /// Records a successful connection attempt.
    pub(super) fn record_connected(&self) {
        let is_first = self.counters.connections.fetch_add(1, Ordering::Relaxed) == 0;
        self.is_connected.store(true, Ordering::Relaxed);
        let peer = self.id;
        let address = self.address();
        let is_logged = self.conditions.clear(Kind::Disconnected);
        // Every server connects to every other in a healthy cluster, so log the first connection only at
        // debug level.
        if is_first || is_logged {
            debug!(self.logger, "connected to {peer} at {address}");
        } else {
            info!(self.logger, # "resolved", "reconnected to {peer} at {address}");
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sockets.is_closed()
    }

    /// Stops sending to the peer, and stops its dial and snapshot threads.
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
    /// Queues a snapshot, unless one for the same group is being sent. Replacing that one would restart the
    /// transfer, which might then never finish. The transport notifies the node when the current transfer is
    /// over, and the node offers another snapshot if the peer still needs one.
    ///
    /// Returns whether the new snapshot supersedes another. An in-progress snapshot is superseded only if it
    /// is from an earlier term, because the receiver would ignore a snapshot from that term.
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

    /// Marks the current transfer as finished, whether or not it succeeded. Returns its snapshot, if any.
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
    fn connection_to_stale_address_is_discarded() {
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
