//! Starts and stops a node.

pub(crate) mod running;
pub(crate) mod start;
pub(crate) mod validate;

use std::{fmt, time::Duration};

use slog::Logger;

use super::{
    error::{Part, StartError, StopReason},
    handle::Handle,
    host::Host,
    main_loop::mailbox::Control,
    options::Options,
    scheduler::{Workers, runs_a_loop},
};
use crate::{
    consensus::{Config, StorageWriter},
    env::thread,
    logging,
    state_machine::StateMachine,
    transport::Transport,
    util::latch::Ended,
};

/// A running node: a [`RawNode`](crate::RawNode) with its storage, its transport and its state machine. Dropping it
/// [stops](Self::stop) the node.
///
/// [`Workers`] run its main loop. The node has its own threads only for work that may block. For node 1, these are:
///
/// - `quorate-n1-writer`, which writes, if the storage [waits for a device](StorageWriter::waits_for_device);
/// - `quorate-n1-applier`, which applies commands, if the state machine has [its own
///   thread](super::ApplyOn::OwnThread);
/// - `quorate-n1-snapshot`, which exists only while a snapshot is made.
///
/// If one of the parts panics, the node stops, and the reason names that part. Other nodes are not affected.
///
/// The nodes of a [`Host`] share one writer thread.
pub struct Node<S: StateMachine> {
    handle: Handle<S>,
    /// Signals that everything has ended. `None` after somebody has waited for it.
    end: Option<Ended>,
    /// The applier's thread, which also runs the callbacks of clients.
    applier: Option<thread::ThreadId>,
    /// The maximum time to wait for the end.
    timeout: Duration,
    /// Whether the end also waits for the log messages. A server does that itself, once for all its nodes.
    flushes_log: bool,
    /// Keeps the host's threads running for as long as the node needs them.
    _host: Host,
}

impl<S: StateMachine> Node<S> {
    /// Starts a node with the state that is in `storage`, on the [workers of this process](Workers::shared).
    ///
    /// The transport must pass messages from peers to the node's [`Handle`]. Until it does, the node receives nothing.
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
        let workers = Workers::shared().map_err(StartError::Thread)?;
        Self::start_on(&workers, config, options, state_machine, storage, transport, logger)
    }

    /// Like [`start`](Self::start), on the given workers.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub fn start_on(
        workers: &Workers,
        config: Config,
        options: Options,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        logger: Logger,
    ) -> Result<Self, StartError> {
        let name = format!("quorate-{}", config.id);
        Host::named(workers, &name).start(config, options, state_machine, storage, transport, logger)
    }

    /// Returns a handle for clients and for the transport.
    #[must_use]
    pub fn handle(&self) -> Handle<S> {
        self.handle.clone()
    }

    /// Stops the node and waits until its threads have ended. By then, all writes and committed entries that the
    /// threads had received are processed, every waiting client has its outcome, and the storage and the transport are
    /// dropped.
    ///
    /// A leader first transfers its leadership, so that the other nodes do not have to wait for an election timeout.
    /// The node refuses new requests, and waits for the outcome of those that it has accepted. This takes at most
    /// [`Options::stop_transfer_ticks`]. A node that is dropped stops without doing this.
    ///
    /// # Errors
    /// [`StopReason`] if the node had already stopped because of a failure, or if one of its threads [did not
    /// end](StopReason::Hung) within 10 seconds.
    pub fn stop(mut self) -> Result<(), StopReason> {
        self.join(Control::TransferAndStop);
        match (self.handle.stop_reason(), self.handle.hung()) {
            (None | Some(StopReason::Requested), None) => Ok(()),
            (None | Some(StopReason::Requested), Some(part)) => Err(StopReason::Hung(part)),
            (Some(reason), _) => Err(reason),
        }
    }

    fn join(&mut self, how: Control) {
        let Some(end) = self.end.take() else { return };
        self.handle.tell(how);
        // If this is called in a client's callback, waiting would deadlock: the thread would wait for itself.
        if runs_a_loop() || self.applier == Some(thread::current().id()) {
            return;
        }
        if !end.wait(self.timeout) {
            self.handle.give_up(Part::Loop);
        }
        if self.flushes_log {
            logging::flush();
        }
    }
}

impl<S: StateMachine> Drop for Node<S> {
    fn drop(&mut self) {
        self.join(Control::Stop);
    }
}

impl<S: StateMachine> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("handle", &self.handle).finish()
    }
}
