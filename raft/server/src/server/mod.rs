//! A replicated state on several machines, with everything that it needs: a durable log, a network, sessions
//! and membership.
//!
//! The [first page](crate) has a complete program.
//!
//! A [`Server`] is a [`Node`](crate::node::Node) with a durable log, a network, client sessions and a table
//! of the servers. You do not need to assign ids to the servers. They create a cluster together, and store
//! each other's addresses. Programs that do not run a server use the cluster with a
//! [`Client`](crate::Client).
//!
//! Besides its own state, a server can have thousands of others, each with its own leader: see
//! [`Server::group`].
//!
//! # Which server is which
//! The identity of a server is in its directory. It does not depend on its address or its name. So:
//!
//! - The servers in the list that is given to [`cluster`](ServerBuilder::cluster) create a cluster when all
//!   of them are running and have the same list. They do this only once.
//! - With [`join`](ServerBuilder::join), a server joins an existing cluster.
//! - A server whose directory was emptied is a **new server**. It no longer knows how it has voted, so it
//!   must not continue under its old id. With [`take_over`](ServerBuilder::take_over) it replaces the old
//!   server, and gets the data from the others.
//! - Never copy a directory to start a second server. If two processes run with the same data, the other
//!   servers notice it, and ignore both of them.
//!
//! Two mistakes create a second, empty cluster next to the old one. A server that is alone in it raises the
//! condition `rival_cluster` while the old servers dial it, but a larger cluster does not notice:
//!
//! - The directories of several servers are emptied, and then these servers create a cluster with a list that
//!   contains none of the servers that still have their data.
//! - The directory of a server is emptied, and the server is started with neither `cluster` nor `join`, or
//!   with a list that contains only itself. If you have added others to a cluster that began with one server,
//!   start that server with `join` from then on: see the guide (`docs/guide/membership.md`).

mod assembly;
mod builder;
#[cfg(feature = "dashboard")]
mod dashboard;
#[cfg(test)]
pub(crate) mod format_tests;
mod group_builder;

mod repair;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a simulation has no signals")]
mod startup;
#[cfg(feature = "test-cluster")]
mod test_cluster;

use std::{fmt, ops::Deref, path::Path, sync::Arc, time::Duration};

use self::assembly::Threads;
#[cfg(feature = "test-cluster")]
pub use self::test_cluster::TestCluster;
pub use self::{
    builder::{ServerBuilder, ServerConfig},
    group_builder::GroupBuilder,
};
use crate::{
    admin::{Admin, GroupStatus, LocalServer, ServerStatus},
    client::{ConnectionPool, Group, LocalGroup},
    cluster::{MetadataStore, Reporter},
    consensus::NodeId,
    env::{signals::Signals, sync::Mutex, thread, thread_role::ThreadRole},
    group::GroupId,
    logging,
    metrics::Metrics,
    node::{Consistency, StopReason},
    replica::Replicas,
    state::State,
};
pub use crate::{
    error::{JoinError, ServerError},
    replica::GroupConfig,
};

const CANNOT_WAIT: &str = "a closure or a method of a state cannot wait for the end of a server";

/// A running server with a replicated state: see [the module](self). Clones refer to the same server, and
/// dropping the last of them [stops](Self::stop) it.
///
/// It dereferences to the [`LocalGroup`] of its main group, which has the methods for commands, reads and
/// leadership.
#[must_use = "dropping a server stops it"]
pub struct Server<R> {
    main: LocalGroup<R>,
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) pool: Arc<ConnectionPool>,
    replicas: Arc<Replicas>,
    reporter: Arc<Reporter>,
    dispatcher: Arc<dyn LocalServer>,
    metrics: Metrics,
    threads: Arc<Mutex<Threads>>,
}

impl<R: State> Server<R> {
    /// Returns a builder for a server that keeps its data in `directory`. Call
    /// [`start`](ServerBuilder::start) to run it. For a new server, the directory must be empty, apart from
    /// `lost+found`, `.keep` and `.gitkeep`, or not exist.
    pub fn builder(directory: impl AsRef<Path>) -> ServerBuilder<R> {
        ServerBuilder::new(directory.as_ref())
    }

    /// Returns the id of this server in its cluster. It stays the same across restarts and address changes.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.metadata.server.node_id()
    }

    /// Returns the address that this server advertises, or `None` if it does not listen. After `listen` with port 0,
    /// this has the port that the operating system has chosen.
    #[must_use]
    pub fn address(&self) -> Option<String> {
        self.metadata.address_of(self.metadata.server)
    }

    /// Returns the id of the cluster, which you can [give to its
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

    /// Returns an [`Admin`] with the timeout of this handle. This server executes its operations.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::local(Arc::clone(&self.dispatcher), &self.pool, self.main.timeout)
    }

    /// Returns a builder for a **group**: another replicated state on the same servers, with its own leader.
    /// [`start`](GroupBuilder::start) runs it.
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
    /// // This server has groups, but no state of its own.
    /// let server = Server::builder("data/1").listen(addresses[0]).secret_file("cluster.secret")?.cluster(addresses).start(())?;
    /// let orders = server.group("orders").start(Orders::default())?;
    /// orders.call(17)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn group(&self, name: impl Into<String>) -> GroupBuilder {
        GroupBuilder::new(self, name.into())
    }

    /// Returns the ids and addresses of the cluster's servers, as far as this server knows them. A server
    /// that has moved is listed with its new address when the cluster has committed that. The address is
    /// `None` if the server does not listen, or if another server has taken it.
    #[must_use]
    pub fn addresses(&self) -> Vec<(NodeId, Option<String>)> {
        self.metadata
            .listed_addresses()
            .into_iter()
            .map(|(server, address)| (server.node_id(), address.0))
            .collect()
    }

    /// Returns the [groups](Self::group) of the cluster in the order in which they were created, as far as
    /// this server knows them. Does not wait.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupStatus> {
        self.reporter.group_statuses(GroupId::MAIN, usize::MAX)
    }

    /// Returns the status of this server: its role, the other members, the disk, and its conditions
    /// (`docs/guide/conditions.md`). Does not wait, even if the disk or a state machine hangs.
    #[must_use]
    pub fn server_status(&self) -> ServerStatus {
        self.reporter.server_status()
    }

    /// Returns all metrics of the server, for Prometheus: see `docs/metrics.md`. Rendering them waits for no
    /// other server. From the first call on, this server asks the others for their statuses every two
    /// seconds. The gauges for the health of the cluster are missing until they have answered, so call this
    /// when the program starts.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.reporter.observe();
        self.metrics.clone()
    }

    /// Returns why the server has stopped by itself, or `None` while it is running.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        // The program may exit as soon as it knows the reason.
        self.replicas.stop_reason().inspect(|_| logging::flush())
    }

    /// Waits until the server has stopped, and returns the reason. A program that only runs a server usually
    /// calls [`run_until_signal`](Self::run_until_signal) instead.
    ///
    /// A server stops when the program [stops](Self::stop) it, and when it cannot continue, for example
    /// because its disk is broken. In the second case, the program should exit with an error, so that a
    /// supervisor such as systemd restarts it.
    ///
    /// # Panics
    /// In a closure or a method of a state, because the server cannot stop before that has returned.
    pub fn wait(&self) -> StopReason {
        assert!(!ThreadRole::is_any(), "{CANNOT_WAIT}");
        self.metadata.status_changes().for_each(drop);
        self.stop_reason().unwrap_or(StopReason::Requested)
    }

    /// Waits until the process receives SIGTERM or SIGINT, and then [stops](Self::stop) the server. Call this
    /// at the end of `main`. It also returns when the server stops for another reason.
    ///
    /// Further signals are ignored while the server stops. After this call, the two signals end the process,
    /// even if the program had ignored them or has a handler of its own. Such a program must call `stop`
    /// instead.
    ///
    /// # Errors
    /// [`ServerError::Stopped`] if the server has stopped by itself, for example because its disk is broken.
    /// Exit with an error then, so that a supervisor such as systemd restarts the program.
    ///
    /// # Panics
    /// Like [`wait`](Self::wait).
    pub fn run_until_signal(&self) -> Result<(), ServerError> {
        assert!(!ThreadRole::is_any(), "{CANNOT_WAIT}");
        let mut signals = Signals::catch().map_err(ServerError::Signals)?;
        let cancel = signals.canceller();
        let mut changes = self.metadata.status_changes();
        let watch = move || {
            changes.find(|status| status.stopped.is_some());
            cancel();
        };
        let watcher = thread::spawn("quorate-signals", watch).map_err(ServerError::Thread)?;
        if !signals.wait() {
            // A simulated process gets no signals.
            self.wait();
        }
        let stopped = self.stop();
        let _panicked = watcher.join();
        match stopped.err().or_else(|| self.stop_reason()) {
            None | Some(StopReason::Requested) => Ok(()),
            Some(reason) => Err(ServerError::Stopped(reason)),
        }
    }

    /// Stops the server, and waits until it has ended. It first transfers the leadership of all groups that
    /// it leads, and answers the requests that it has accepted. It refuses new ones, which a
    /// [`Client`](crate::Client) then sends to another server.
    ///
    /// It is possible to call this while another thread [waits](Self::wait).
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped by itself, or if the disk or the state of a group
    /// [hangs](StopReason::Hung).
    pub fn stop(&self) -> Result<(), StopReason> {
        // If another thread is stopping the server, then it waits for the closure that calls this.
        let threads = if ThreadRole::is_any() { self.threads.try_lock() } else { Some(self.threads.lock()) };
        threads.map_or(Ok(()), |mut threads| threads.stop())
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
            reporter: Arc::clone(&self.reporter),
            dispatcher: Arc::clone(&self.dispatcher),
            metrics: self.metrics.clone(),
            threads: Arc::clone(&self.threads),
        }
    }
}

impl<R> fmt::Debug for Server<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("status", &self.replicas.main_status()).finish_non_exhaustive()
    }
}
