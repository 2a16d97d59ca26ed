//! A complete server for a replicated state machine, including a durable log, networking, sessions and
//! membership.
//!
//! The [crate documentation](crate) has a complete example.
//!
//! A [`Server`] is a [`Node`](crate::node::Node) with a durable log, a transport, client sessions and a
//! member list. You do not need to assign server IDs: the servers bootstrap a cluster together and store each
//! other's addresses. Applications that do not run a server access the cluster through a
//! [`Client`](crate::Client).
//!
//! Besides its main state machine, a server can run thousands of others, each with its own leader; see
//! [`Server::group`].
//!
//! # Server identity
//! A server's identity is stored in its data directory, and does not depend on its address or name. As a
//! result:
//!
//! - The servers listed in [`cluster`](ServerBuilder::cluster) create a cluster when all of them are running
//!   with the same list. This happens only once.
//! - With [`join`](ServerBuilder::join), a server joins an existing cluster.
//! - A server whose directory was wiped is a **new server**. It has forgotten its votes, so it must not reuse
//!   its old ID. With [`take_over`](ServerBuilder::take_over), it replaces the old server and gets the data
//!   from the others.
//! - Never copy a data directory to start a second server. If two processes run with the same data, the other
//!   servers detect this and ignore both.
//! - A server that is configured to run alone lets no other server join until it is restarted with `join`
//!   (`docs/guide/membership.md`).

mod assembly;
mod builder;
mod controllers;
#[cfg(feature = "dashboard")]
mod dashboard;
#[cfg(test)]
pub(crate) mod format_tests;
mod group_builder;
mod import;
mod repair;
mod shutdown;
mod start_argument;
mod startup;
#[cfg(feature = "test-cluster")]
mod test_cluster;

use std::{
    fmt, io,
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use slog::Logger;

use self::shutdown::Threads;
#[cfg(feature = "test-cluster")]
pub use self::test_cluster::TestCluster;
pub use self::{
    builder::{ServerBuilder, ServerConfig},
    group_builder::GroupBuilder,
    import::Import,
};
use crate::{
    admin::{Admin, GroupStatus, LocalServer, ServerStatus},
    client::{CallError, Group, LocalGroup},
    cluster::monitoring::Reporter,
    connection::ConnectionPool,
    consensus::NodeId,
    env::{Instant, signals::Signals, sync::Mutex, thread, thread_role::ThreadRole},
    group::GroupId,
    logging,
    metrics::Metrics,
    node::{Consistency, RejectionReason, StopReason},
    replica::Replicas,
    services::MetadataStore,
    state::State,
    util::oneshot,
};
pub use crate::{
    error::{JoinError, ServerError},
    node::GroupConfig,
};

const CANNOT_WAIT: &str = "a read closure or state machine method cannot wait for a server to stop";

/// A running server with a replicated state machine; see the [module documentation](self). Clones refer to
/// the same server, and dropping the last one [stops](Self::stop) it.
///
/// A `Server` dereferences to the main group's [`LocalGroup`], which has the methods for commands, reads and
/// leadership.
#[must_use = "dropping a server stops it"]
pub struct Server<R> {
    main: LocalGroup<R>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) pool: Arc<ConnectionPool>,
    replicas: Arc<Replicas>,
    /// The settings of the main group.
    config: Arc<GroupConfig>,
    reporter: Arc<Reporter>,
    dispatcher: Arc<dyn LocalServer>,
    metrics: Metrics,
    logger: Logger,
    threads: Arc<Mutex<Threads>>,
}

impl<R: State> Server<R> {
    /// Returns a builder for a server that keeps its data in `directory`. Call
    /// [`start`](ServerBuilder::start) to run it. For a new server, the directory must either not exist or be
    /// empty (ignoring `lost+found`, `.keep` and `.gitkeep`).
    pub fn builder(directory: impl AsRef<Path>) -> ServerBuilder<R> {
        ServerBuilder::new(directory.as_ref())
    }

    /// Returns this server's ID, which is stable across restarts and address changes.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.metadata.server.node_id()
    }

    /// Returns the address that this server advertises, or `None` if it does not listen. If `listen` was
    /// given port 0, the address contains the port assigned by the OS.
    #[must_use]
    pub fn address(&self) -> Option<String> {
        self.metadata.address_of(self.metadata.server)
    }

    /// Returns the cluster ID, which you can [configure on
    /// clients](crate::client::ClientBuilder::cluster_id).
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.metadata.initial_members.cluster()
    }

    /// Like [`Group::with_timeout`], but returns a clone of the server.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { main: self.main.with_timeout(timeout), ..self.clone() }
    }

    /// Like [`Group::with_consistency`], but returns a clone of the server.
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { main: self.main.with_consistency(consistency), ..self.clone() }
    }

    /// Like [`Group::with_background_reads`], but returns a clone of the server.
    pub fn with_background_reads(&self) -> Self {
        Self { main: self.main.with_background_reads(), ..self.clone() }
    }

    /// Like [`Group::with_follower_reads`], but returns a clone of the server.
    pub fn with_follower_reads(&self) -> Self {
        Self { main: self.main.with_follower_reads(), ..self.clone() }
    }

    /// Like [`Group::ordered`], but returns a clone of the server.
    pub fn ordered(&self) -> Self {
        Self { main: self.main.ordered(), ..self.clone() }
    }

    /// Returns an [`Admin`] that uses this handle's timeout and executes operations on this server.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::local(Arc::clone(&self.dispatcher), &self.pool, self.main.timeout)
    }

    /// Returns a builder for a **group**: another replicated state machine on the same servers, with its own
    /// leader. Call [`start`](GroupBuilder::start) to run it.
    ///
    /// A server can have thousands of groups. They share its log, its port, its connections and its threads,
    /// and an idle group uses almost no resources. You can create groups at any time, by running the same
    /// code on every server:
    ///
    /// ```no_run
    /// # use quorate::{Replicated, Server};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Orders;
    /// # impl Replicated for Orders { type Command = u32; type Reply = (); type Query = (); type Answer = ();
    /// #     fn query(&self, (): ()) {} fn apply(&mut self, _: u32) {} }
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let addresses = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];
    /// // This server has groups, but no main state machine.
    /// let server = Server::builder("data/1").listen(addresses[0]).secret_file("cluster.secret")?.cluster(addresses).start(())?;
    /// let orders = server.group("orders").start(Orders::default())?;
    /// orders.call(17)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn group(&self, name: impl Into<String>) -> GroupBuilder {
        GroupBuilder::new(self, name.into())
    }

    /// Returns the IDs and addresses of the cluster's servers, as known to this server. An address change
    /// appears once the cluster has committed it. The address is `None` if the server does not listen, or if
    /// another server has taken its address.
    #[must_use]
    pub fn addresses(&self) -> Vec<(NodeId, Option<String>)> {
        self.metadata
            .listed_addresses()
            .into_iter()
            .map(|(server, address)| (server.node_id(), address.0))
            .collect()
    }

    /// Returns the cluster's [groups](Self::group) in creation order, as known to this server. Does not
    /// block. After a restart, call [`wait_ready`](Self::wait_ready) first, or groups may be missing.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupStatus> {
        self.reporter.group_statuses(GroupId::MAIN, usize::MAX)
    }

    /// Returns this server's status: its role, the other members, the disk, and its conditions
    /// (`docs/guide/conditions.md`). Does not block, even if the disk or a state machine hangs.
    #[must_use]
    pub fn server_status(&self) -> ServerStatus {
        self.reporter.server_status()
    }

    /// Returns the server's Prometheus metrics (`docs/metrics.md`). Rendering them never waits for another
    /// server. After the first call, this server polls the other servers' status every two seconds. The
    /// cluster health gauges are absent until they respond, so call this at application startup.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.reporter.observe();
        self.metrics.clone()
    }

    /// Waits up to `timeout` until this server can serve the main group: a majority follows a leader, and this
    /// server's replica has applied everything that was committed before the call. The server then also lists all
    /// [`groups`](Self::groups) that were created while it was down. [`start`](ServerBuilder::start) waits for none of this
    /// after a restart, so call this before a front end opens its port.
    ///
    /// # Errors
    /// [`CallError`] with the reason that the server is not ready. Call again to keep waiting, unless it has
    /// [stopped](Self::stop_reason). After a fatal error, [`CallError::ReadFailed`] names the cause.
    pub fn wait_ready(&self, timeout: Duration) -> Result<(), CallError> {
        let begin = Instant::now();
        // Unlike a plain read, this never falls back on another server's replica.
        let mut ready = self.main.with_consistency(Consistency::Linearizable).wait_until_async(|_| Some(()));
        ready
            .wait(timeout)
            .and_then(|()| self.wait_for_metadata(timeout.saturating_sub(begin.elapsed())))
            .map_err(|error| {
                let reason = match self.replicas.fatal_error() {
                    Some(reason) => reason,
                    // The main replica leaves only a server that is being removed, shortly before the server stops.
                    None if error == CallError::NoLocalReplica => StopReason::Removed,
                    None => return error,
                };
                // The application may exit as soon as it sees the reason.
                logging::flush();
                CallError::ReadFailed(format!("the server has {reason}").into())
            })
    }

    /// Waits until the metadata has been up to date once since startup.
    fn wait_for_metadata(&self, timeout: Duration) -> Result<(), CallError> {
        if self.metadata.has_synced() || self.metadata.sync_within(timeout).is_ok() {
            return Ok(());
        }
        Err(CallError::rejected(self.metadata.require_leader().err().unwrap_or(RejectionReason::ReadTimeout)))
    }

    /// Returns why the server stopped on its own, or `None` while it is running.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        // Flush log messages, because the application may exit as soon as it sees the reason.
        self.replicas.stop_reason().inspect(|_| logging::flush())
    }

    /// Blocks until the server has stopped and its shutdown is complete, and returns the reason. The process
    /// may then exit. An application that only runs a server usually calls
    /// [`run_until_signal`](Self::run_until_signal) instead.
    ///
    /// A server stops when the application [stops](Self::stop) it, or on a fatal error such as a disk
    /// failure. In the latter case, the application should exit with an error so that a supervisor such as
    /// systemd restarts it.
    ///
    /// # Panics
    /// If called from a read closure or state machine method, because the server cannot stop until that call
    /// returns.
    pub fn wait(&self) -> StopReason {
        assert!(!ThreadRole::is_any(), "{CANNOT_WAIT}");
        self.metadata.status_changes().for_each(drop);
        // Wait for the thread that is stopping the server, or shut down a server that stopped on its own.
        let stopped = self.stop();
        match self.stop_reason() {
            None | Some(StopReason::Requested) => stopped.err().unwrap_or(StopReason::Requested),
            Some(reason) => reason,
        }
    }

    /// Waits until the process receives SIGTERM or SIGINT, and then [stops](Self::stop) the server. Call this
    /// at the end of `main`. It also returns when the server stops for another reason.
    ///
    /// Further signals are ignored during shutdown. A handler that the application installed earlier runs as well.
    ///
    /// After this call returns, each of the two signals acts as it did before the process's first call: it runs the
    /// application's handler, is ignored, or terminates the process. There are three limits on Unix:
    /// - Only Linux with `/proc` reveals how a signal acted. Elsewhere, both signals then terminate the process.
    /// - A handler that `tokio` or `signal-hook` adds once the first call has begun does not prevent that termination.
    /// - A handler that `sigaction` installs once the first call has begun replaces this method's handler, so no call
    ///   receives that signal any more.
    ///
    /// Install your handlers first, or call `stop` instead of this method.
    ///
    /// # Errors
    /// [`ServerError::Stopped`] if the server stopped on its own, for example because of a disk failure. In
    /// that case, exit with an error so that a supervisor such as systemd restarts the application.
    ///
    /// # Panics
    /// Like [`wait`](Self::wait).
    pub fn run_until_signal(&self) -> Result<(), ServerError> {
        self.stop_after_signal(|_| Ok(()))
    }

    /// Like [`run_until_signal`](Self::run_until_signal), but calls `drain` after the signal, while the server still
    /// serves requests. A front end uses this to stop accepting connections and to finish its requests.
    ///
    /// `drain` runs on its own thread. The server stops when `drain` returns, or without waiting for that if a second
    /// signal arrives. If the server stops for another reason before the first signal, `drain` is not called.
    ///
    /// ```no_run
    /// # fn example(server: quorate::Server<()>, close_connections: fn()) -> Result<(), Box<dyn std::error::Error>> {
    /// server.run_until_signal_with(move || close_connections())?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The same as for [`run_until_signal`](Self::run_until_signal).
    ///
    /// # Panics
    /// Like [`wait`](Self::wait). A panic in `drain` is propagated once the server has stopped.
    pub fn run_until_signal_with(&self, drain: impl FnOnce() + Send + 'static) -> Result<(), ServerError> {
        let (on_drained, mut drained) = oneshot::channel();
        let result = self.stop_after_signal(|signals| {
            let cancel = signals.canceller();
            thread::spawn("quorate-drain", move || {
                on_drained.send(catch_unwind(AssertUnwindSafe(drain)));
                cancel();
            })?;
            signals.wait();
            Ok(())
        });
        if let Poll::Ready(Some(Err(panic))) = drained.try_recv() {
            resume_unwind(panic);
        }
        result
    }

    /// Waits for a signal, calls `on_signal`, and stops the server. The wait of the [`Signals`] is canceled when the
    /// server stops for another reason.
    fn stop_after_signal(
        &self,
        on_signal: impl FnOnce(&mut Signals) -> io::Result<()>,
    ) -> Result<(), ServerError> {
        assert!(!ThreadRole::is_any(), "{CANNOT_WAIT}");
        let mut signals = Signals::catch().map_err(ServerError::Signals)?;
        let cancel = signals.canceller();
        let mut changes = self.metadata.status_changes();
        let watch = move || {
            changes.find(|status| status.stopped.is_some());
            cancel();
        };
        let watcher = thread::spawn("quorate-signals", watch).map_err(ServerError::Thread)?;
        let mut handled = Ok(());
        if signals.wait() {
            handled = on_signal(&mut signals).map_err(ServerError::Thread);
            // `wait` reports the result.
            let _stopped = self.stop();
        }
        let reason = self.wait();
        let _panicked = watcher.join();
        if matches!(reason, StopReason::Requested) { handled } else { Err(ServerError::Stopped(reason)) }
    }

    /// Shuts the server down gracefully and waits for it to finish. The server first transfers leadership of
    /// all groups that it leads, and responds to the requests that it has accepted. It rejects new requests,
    /// which a [`Client`](crate::Client) then retries on another server.
    ///
    /// This may be called while another thread is blocked in [`wait`](Self::wait). In a read closure or state
    /// machine method, it only starts the shutdown, which cannot complete until that call returns.
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped on its own, or if the disk or a state machine
    /// [hangs](StopReason::Hung).
    pub fn stop(&self) -> Result<(), StopReason> {
        if !ThreadRole::is_any() {
            return self.threads.lock().stop();
        }
        // Shutdown waits for this main loop or applier thread, so it must run on another one.
        let threads = Arc::clone(&self.threads);
        let stop = move || {
            // `wait` and later calls of `stop` report the result.
            let _stopped = threads.lock().stop();
        };
        if thread::spawn("quorate-stop", stop).is_err() {
            // The next call of `wait` or `stop`, or the drop of the server, completes the shutdown.
            self.replicas.fail(&StopReason::Requested);
        }
        Ok(())
    }
}

impl<R> Server<R> {
    pub(crate) const fn unobserved_metrics(&self) -> &Metrics {
        &self.metrics
    }
}

impl<R> Deref for Server<R> {
    type Target = LocalGroup<R>;

    fn deref(&self) -> &LocalGroup<R> {
        &self.main
    }
}

impl<R> AsRef<Group<R>> for Server<R> {
    fn as_ref(&self) -> &Group<R> {
        &self.main
    }
}

impl<R> Clone for Server<R> {
    fn clone(&self) -> Self {
        Self {
            main: self.main.clone(),
            metadata: Arc::clone(&self.metadata),
            pool: Arc::clone(&self.pool),
            replicas: Arc::clone(&self.replicas),
            config: Arc::clone(&self.config),
            reporter: Arc::clone(&self.reporter),
            dispatcher: Arc::clone(&self.dispatcher),
            metrics: self.metrics.clone(),
            logger: self.logger.clone(),
            threads: Arc::clone(&self.threads),
        }
    }
}

impl<R> fmt::Debug for Server<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("status", &self.reporter.main_status()).finish_non_exhaustive()
    }
}
