//! Starts and stops a node.

pub(crate) mod builder;
pub(crate) mod host;
mod running_loop;
pub(crate) mod validate;

use std::{fmt, sync::Arc, time::Duration};

use crate::{
    applier::pool::ApplyTask,
    consensus::{NodeId, StorageWriter},
    driver::inputs::Control,
    env::Instant,
    error::{Component, StartError, StopReason},
    handle::{Handle, ext::HandleExt as _},
    host::{event::Event, shared::Shared},
    logging,
    node::{builder::NodeBuilder, host::Host},
    state_machine::StateMachine,
    transport::Transport,
    util::latch::Latch,
};

/// A running node: a [`RawNode`](crate::consensus::RawNode) with its storage, its transport and its state
/// machine. Dropping it [stops](Self::stop) the node.
///
/// A node has its own threads, unless it shares those of a [`Host`]. For node 1, they are:
///
/// - `quorate-n1-loop`, the main loop. A busy node has two, so that one can make quick calls to the state machine while the
///   other stands by;
/// - `quorate-n1-writer`, which writes the log if the storage [may block](StorageWriter::may_block);
/// - `quorate-n1-applier`, which makes all other calls to the state machine;
/// - `quorate-n1-reader`, which exists only while old log entries are being read from a device;
/// - `quorate-n1-snapshot`, which exists only while a snapshot is being written;
/// - `quorate-n1-sync`, which exists only while an on-disk state machine [syncs](StateMachine::begin_sync).
///
/// Once a `Typed` state has been snapshotted, all such nodes of the process also share `quorate-verify`.
///
/// If a component panics, the node stops, and the stop reason names that component. Other nodes are not
/// affected.
#[must_use = "dropping a node stops it"]
pub struct Node<S> {
    handle: Handle<S>,
    /// `None` after the node was told to stop.
    threads: Option<Threads>,
    /// Whether stopping also flushes the logger. A server flushes it once for all its nodes instead.
    pub(super) flushes_log: bool,
    /// Keeps the host's threads running for as long as the node needs them.
    _host: Host,
}

/// Lets a node's owner wait until all threads have finished working on the node.
pub(super) struct Threads {
    pub(super) main_loop: Latch,
    pub(super) others: [(Component, Latch); 4],
    pub(super) applier: Arc<ApplyTask>,
    /// The leadership transfer timeout, and the time after which a thread counts as hung.
    pub(super) timeouts: (Duration, Duration),
}

impl Threads {
    /// Waits for all components to stop, and returns the first hung one, if any. Clients still waiting for
    /// the applier are then told that the node has stopped.
    fn join(self) -> Option<Component> {
        let (transfer, timeout) = self.timeouts;
        let hung = if self.main_loop.wait(transfer.saturating_add(timeout)) {
            let begin = Instant::now();
            let mut others = self.others.iter();
            others
                .find(|(_, ended)| !ended.wait(timeout.saturating_sub(begin.elapsed())))
                .map(|(part, _)| *part)
        } else {
            Some(Component::Loop)
        };
        self.applier.give_up();
        hung
    }
}

impl<S: StateMachine> Node<S> {
    /// Starts node `id` from the state in `storage`, with the default settings. To change them, use
    /// [`builder`](Self::builder).
    ///
    /// The transport must pass messages from peers to the node's [`Handle`]. Until it does, the node receives
    /// nothing. An initial voter with empty storage also [waits](Transport::is_known_to) until the other initial
    /// voters know it.
    ///
    /// An in-memory `state_machine` holds the **initial state** of a new cluster. Each initial member records it in a
    /// snapshot before it applies a command. A restart restores the latest snapshot, and a node that joins gets the
    /// leader's, whatever state is passed to them.
    ///
    /// **The initial members must pass equal states, at every start until they have a
    /// [snapshot](crate::NodeStatus::snapshot_index).** Without one, a node replays its log onto `state_machine`, and so
    /// does a node that it adds. A log has commands but no snapshot only if an earlier release wrote it, if the first
    /// snapshot failed or was interrupted, or if [automatic snapshots](crate::Options::compact_after_bytes) are
    /// disabled. [`Handle::snapshot`] then records the state. A failed first snapshot is retried unless the node
    /// restarts first. Otherwise, the next automatic snapshot is due when the log has grown.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot be started. No thread is left running then.
    ///
    /// # Panics
    /// Panics if the state machine panics during the restore.
    pub fn start(
        id: NodeId,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
    ) -> Result<Self, StartError> {
        Self::builder(id).start(state_machine, storage, transport)
    }

    /// Returns a builder for node `id`, to start it with other settings, with a logger, or on a [`Host`].
    pub fn builder(id: NodeId) -> NodeBuilder<S> {
        NodeBuilder::new(id)
    }
}

impl<S> Node<S> {
    pub(super) fn new(shared: Arc<Shared>, threads: Threads, host: Host) -> Self {
        Self { handle: Handle::new(shared), threads: Some(threads), flushes_log: false, _host: host }
    }

    /// Returns a handle for clients and for the transport.
    #[must_use]
    pub fn handle(&self) -> Handle<S> {
        self.handle.clone()
    }

    /// Stops the node and waits until all threads have finished working on it. By then, every pending request
    /// has an outcome, and the storage and transport have been dropped. The exception is a hung main loop, as when the
    /// transport's `send` blocks: the requests that it holds get no outcome until that call returns. Committed but
    /// unapplied entries stay in the log and are applied after the next start.
    ///
    /// A leader first transfers leadership, so that the other nodes need not wait for an election timeout.
    /// The node rejects new requests, drains the accepted ones, and waits to leave any joint configuration and to
    /// finish a new node's first snapshot. This takes at most
    /// [`Options::stop_transfer_ticks`](crate::Options::stop_transfer_ticks). Dropping a node skips this graceful
    /// shutdown.
    ///
    /// Waiting would deadlock on a main loop, or in one of this node's [callbacks](crate::Ticket::on_done). There,
    /// this method only starts the shutdown.
    ///
    /// # Errors
    /// Returns a [`StopReason`] if the node had already stopped because of a failure, or if one of its
    /// threads [did not finish](StopReason::Hung) within 10 seconds.
    pub fn stop(mut self) -> Result<(), StopReason> {
        let hung = self.join(Event::Control(Control::TransferAndStop));
        match self.handle.stop_reason() {
            None | Some(StopReason::Requested) => hung.map_or(Ok(()), |part| Err(StopReason::Hung(part))),
            Some(reason) => Err(reason),
        }
    }

    /// Sends the `stop` event and waits for the node to stop. Returns the hung component, if any.
    fn join(&mut self, stop: Event) -> Option<Component> {
        let threads = self.threads.take()?;
        let shared = &self.handle.shared;
        shared.to_loop.send(stop);
        // Waiting inside a client callback would deadlock.
        if self.handle.would_deadlock() {
            return None;
        }
        let hung = threads.join();
        if let Some(part) = hung {
            // A hung loop has not recorded a stop reason, so new requests would wait for it forever.
            shared.record_stopped(StopReason::Hung(part));
        }
        if self.flushes_log {
            logging::flush();
        }
        hung
    }
}

/// Like [`Node::stop`], but does not wait for threads. Any thread that is still running counts as hung.
///
/// # Errors
/// Returns the same errors as [`Node::stop`].
pub fn stop_without_waiting<S>(mut node: Node<S>) -> Result<(), StopReason> {
    if let Some(threads) = &mut node.threads {
        threads.timeouts = Default::default();
    }
    node.stop()
}

impl<S> Drop for Node<S> {
    fn drop(&mut self) {
        self.join(Event::Stop(StopReason::Requested));
    }
}

impl<S> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("handle", &self.handle).finish()
    }
}
