//! Starts and stops a node.

pub(crate) mod host;
pub(crate) mod validate;

use std::{fmt, sync::Arc, time::Duration};

use slog::Logger;

use crate::{
    applier::pool::ApplyTask,
    consensus::{Config, StorageWriter},
    env::Instant,
    error::{Component, StartError, StopReason},
    handle::Handle,
    logging,
    main_loop::{
        event::{Control, Event},
        shared::Shared,
    },
    node::{host::Host, host::HostExt as _},
    options::Options,
    state_machine::StateMachine,
    transport::Transport,
    util::latch::Latch,
};

/// A running node: a [`RawNode`](crate::consensus::RawNode) with its storage, its transport and its state
/// machine. Dropping it [stops](Self::stop) the node.
///
/// Unless it shares the threads of a [`Host`], a node has its own. For node 1, these are:
///
/// - `quorate-n1-loop`, the main loop;
/// - `quorate-n1-writer`, which writes the log if the storage [waits for a
///   device](StorageWriter::waits_for_device);
/// - `quorate-n1-applier`, which calls the state machine;
/// - `quorate-n1-snapshot`, which exists only while a snapshot is made;
/// - `quorate-n1-sync`, which exists only while a state on disk [syncs](StateMachine::begin_sync).
///
/// If one of the parts panics, the node stops, and the reason names that part. Other nodes are not affected.
#[must_use = "dropping a node stops it"]
pub struct Node<S> {
    handle: Handle<S>,
    /// `None` after the node was told to stop.
    threads: Option<Threads>,
    /// Whether the end also waits for the log messages. A server does that itself, once for all its nodes.
    pub(super) flushes_log: bool,
    /// Keeps the host's threads running for as long as the node needs them.
    _host: Host,
}

/// Lets the owner of a node wait until no thread works for it any more.
pub(super) struct Threads {
    pub(super) main_loop: Latch,
    pub(super) others: [(Component, Latch); 4],
    pub(super) applier: Arc<ApplyTask>,
    /// The maximum time for the transfer of leadership, and the one for which a thread may hang.
    pub(super) timeouts: (Duration, Duration),
}

impl Threads {
    /// Waits for the end. Returns the first part that hangs, if one does. The clients of the applier are then
    /// told that the node has stopped.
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
    /// Starts a node with the state that is in `storage`.
    ///
    /// The transport must pass messages from peers to the node's [`Handle`]. Until it does, the node receives
    /// nothing.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot be started. No thread is left running then.
    ///
    /// # Panics
    /// If the state machine panics while it is restored.
    pub fn start(
        config: Config,
        options: Options,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        logger: Logger,
    ) -> Result<Self, StartError> {
        let host = Host::named(&format!("quorate-{}", config.id), 1, &options.overrides)
            .map_err(StartError::Thread)?;
        host.start(config, options, state_machine, storage, transport, logger)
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

    /// Stops the node and waits until no thread works for it any more. By then, every waiting client has its
    /// outcome, and the storage and the transport are dropped. A backlog of committed entries stays in the
    /// log, and is applied after the next start.
    ///
    /// A leader first transfers its leadership, so that the other nodes do not have to wait for an election
    /// timeout. The node refuses new requests, and waits for the outcome of those that it has accepted, and
    /// for the end of a joint configuration. This takes at most [`Options::stop_transfer_ticks`]. A node that
    /// is dropped stops without doing this.
    ///
    /// # Errors
    /// [`StopReason`] if the node had already stopped because of a failure, or if one of its threads [did not
    /// end](StopReason::Hung) within 10 seconds.
    pub fn stop(mut self) -> Result<(), StopReason> {
        let hung = self.join(Event::Control(Control::TransferAndStop));
        match self.handle.stop_reason() {
            None | Some(StopReason::Requested) => hung.map_or(Ok(()), |part| Err(StopReason::Hung(part))),
            Some(reason) => Err(reason),
        }
    }

    /// Like [`stop`](Self::stop), but a thread that has not ended yet counts as hung at once.
    ///
    /// # Errors
    /// The same as [`stop`](Self::stop).
    pub fn stop_without_waiting(mut self) -> Result<(), StopReason> {
        if let Some(threads) = &mut self.threads {
            threads.timeouts = Default::default();
        }
        self.stop()
    }

    /// Sends the event that stops the node, and waits for the end. Returns a part that hangs.
    fn join(&mut self, stop: Event) -> Option<Component> {
        let threads = self.threads.take()?;
        let shared = &self.handle.shared;
        shared.to_loop.send(stop);
        // If this is called in a client's callback, the thread would wait for itself.
        if self.handle.would_deadlock() {
            return None;
        }
        let hung = threads.join();
        if let Some(part) = hung {
            // If it is the loop that hangs, it has not recorded a reason, and new clients would wait for it.
            shared.record_stopped(StopReason::Hung(part));
        }
        if self.flushes_log {
            logging::flush();
        }
        hung
    }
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
