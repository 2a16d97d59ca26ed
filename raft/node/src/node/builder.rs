//! Configures and starts a node.

use std::{fmt, marker::PhantomData};

use slog::Logger;

use crate::{
    consensus::{Config, NodeId, StorageWriter},
    error::StartError,
    health::Conditions,
    logging,
    node::{
        Node,
        host::{Host, HostExt as _},
    },
    options::{GroupConfig, Options},
    state_machine::StateMachine,
    transport::Transport,
};

/// Configures a node. [`Node::builder`] returns a builder with defaults that suit most applications, and
/// [`start`](Self::start) runs the node.
#[must_use = "call `start` to run the node"]
pub struct NodeBuilder<S> {
    id: NodeId,
    config: GroupConfig,
    logger: Option<Logger>,
    host: Option<Host>,
    state_machine: PhantomData<fn(S)>,
}

impl<S> fmt::Debug for NodeBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeBuilder").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<S: StateMachine> NodeBuilder<S> {
    pub(super) fn new(id: NodeId) -> Self {
        let config = GroupConfig { raft: Config::new(id), node: Options::default() };
        Self { id, config, logger: None, host: None, state_machine: PhantomData }
    }

    /// Sets the node's logger; see [`logging`]. By default, the node prints warnings and errors to stderr.
    /// With the `tracing` feature, it sends its messages to the `tracing` subscriber instead.
    pub fn logger(mut self, logger: Logger) -> Self {
        self.logger = Some(logger);
        self
    }

    /// Runs the node on the threads of `host`. By default, it has its own threads.
    pub fn host(mut self, host: &Host) -> Self {
        self.host = Some(host.clone());
        self
    }

    /// Modifies the node's settings. The ID that was passed to [`Node::builder`] always overrides
    /// `config.raft.id`.
    pub fn configure(mut self, change: impl FnOnce(&mut GroupConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Starts the node from the state in `storage`. `state_machine` holds the initial state of a new cluster, which
    /// must be equal on its initial members; see [`Node::start`].
    ///
    /// # Errors
    /// [`StartError`] if the node cannot be started.
    ///
    /// # Panics
    /// Panics if the state machine panics during the restore.
    pub fn start(
        self,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
    ) -> Result<Node<S>, StartError> {
        let config = Config { id: self.id, ..self.config.raft };
        let options = self.config.node;
        let host = match self.host {
            Some(host) => host,
            None => Host::named(&format!("quorate-{}", self.id), 1, &options.overrides)
                .map_err(StartError::Thread)?,
        };
        let logger = self.logger.unwrap_or_else(logging::default_logger);
        let conditions = Conditions::new(logging::non_blocking(logger));
        let started = host.start_machine(config, options, state_machine, storage, transport, &conditions);
        logging::flush();
        let mut node = started?;
        node.flushes_log = true;
        Ok(node)
    }
}
