//! A replicated state on several machines, with everything that it needs: a durable log, a network, sessions and
//! membership.
//!
//! ```no_run
//! use std::collections::VecDeque;
//!
//! use quorate::{Replicated, Server};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Queue(VecDeque<String>);
//!
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Add(String),
//!     Take,
//! }
//!
//! impl Replicated for Queue {
//!     type Command = Command;
//!     type Reply = Option<String>;
//!
//!     fn apply(&mut self, command: Command) -> Option<String> {
//!         match command {
//!             Command::Add(job) => self.0.push_back(job),
//!             Command::Take => return self.0.pop_front(),
//!         }
//!         None
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let server = Server::open("data/1")
//!     .listen("10.0.0.1:7000")
//!     .secret_file("cluster.secret")
//!     .cluster(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]) // the same line on all three
//!     .start(Queue::default())?;
//!
//! server.call(Command::Add("paint the fence".into()))?; // takes effect once, whichever server leads
//! let waiting = server.read(|queue| queue.0.len())?; // knows every command that was answered before
//! # drop(waiting);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Server`] is a [`Node`](crate::Node) with a durable log, a network, client sessions and a directory of the
//! servers. You do not need to assign ids to the servers. They create a cluster together, and store each other's
//! addresses. Programs that do not run a server use the cluster with a [`Client`].
//!
//! Besides its own state, a server can have thousands of others, each with its own leader: see [`Server::group`].
//!
//! # Which server is which
//! The identity of a server is in its directory. It does not depend on its address or its name. So:
//!
//! - The servers in the list that is given to [`cluster`](ServerBuilder::cluster) found a cluster when all of them are
//!   running and have the same list. They do this only once.
//! - With [`join`](ServerBuilder::join), a server joins an existing cluster.
//! - A server whose directory was emptied is a **new server**. It no longer knows how it has voted, so it must not
//!   continue under its old id. With [`take_over`](ServerBuilder::take_over) it replaces the old server, and gets the
//!   data from the others.
//! - Never copy a directory to start a second server. If two processes run with the same data, the other servers notice
//!   it, and ignore both of them.
//!
//! The servers cannot detect the following two mistakes. Both create a second, empty cluster beside the old one:
//!
//! - The directories of several servers are emptied, and then these servers create a cluster with a list that contains
//!   none of the servers that still have their data.
//! - The directory of a server is emptied, and the server is started with neither `cluster` nor `join`, or with a list
//!   that contains only itself. If you have added others to a cluster that began with one server, start that server
//!   with `join` from then on: see [the guide](crate::guide::membership#a-cluster-that-began-with-one-server).

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected answers are treated alike")]

mod access;
mod address_book;
mod admin;
mod asking;
mod builder;
mod call;
mod catalogue;
mod changes;
mod client;
mod client_connection;
mod cluster_pin;
mod codec;
mod connection_builder;
#[cfg(feature = "dashboard")]
mod dashboard;
mod data_directory;
mod directory;
mod downloads;
mod error;
#[cfg(test)]
mod format_tests;
mod founding;
mod group;
mod group_line;
mod groups;
mod instructions;
mod keeper;
mod known_groups;
mod known_servers;
mod leadership;
mod line;
mod lobby;
mod look;
mod machine;
mod names;
mod operation;
mod operator;
mod placement;
pub(crate) mod predecessor;
mod protocol;
mod recent_events;
mod reception;
mod register;
mod rejoining;
mod replica_handle;
pub(crate) mod report;
mod responder;
mod running;
mod seen;
mod service;
mod skipping;
pub(crate) mod successor;
mod surroundings;
mod troubles;
mod versions;
mod waiting;
mod waiting_line;

use std::{borrow::Borrow, fmt, path::Path, sync::Arc, time::Duration};

use self::{
    access::{Access, MainGroup},
    groups::Groups,
    machine::Machine,
    operation::refused,
    operator::Operator,
    running::Running,
};
pub use self::{
    admin::{Admin, AskedServer},
    builder::{ServerBuilder, Tuning},
    call::Call,
    client::Client,
    connection_builder::ConnectionBuilder,
    error::{JoinError, ServerError},
    group::{Group, GroupBuilder, GroupLeadership},
    groups::{GroupError, GroupTuning},
    look::Look,
    operation::{Operation, OperationError},
    placement::{GroupOverview, ServerLoad},
    report::{DiskReport, EventReport, GroupsReport, ReplicaReport, ServerReport},
    seen::ReadConsistency,
    successor::SuccessorError,
    versions::ProgramTooOld,
    waiting::Waiting,
};
use crate::{
    env::sync::Mutex,
    group::GroupId,
    runtime::{Consistency, Handle, StopReason},
    typed::{CallError, Reading, State},
};

/// The default timeout of calls. It is long enough to elect a leader, and for a busy server to apply a command.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A running server with a replicated state: see [the module](self). Dropping it [stops](Self::stop) the server.
pub struct Server<R: State> {
    running: Mutex<Running>,
    /// The replica of the main group on this server.
    handle: Handle<Machine<R>>,
    operator: Arc<Operator>,
    /// Access to the server's own state.
    access: Access<R>,
    /// The groups, which are further replicated states.
    groups: Arc<Groups>,
}

impl<R: State> Server<R> {
    /// Returns a builder for a server that keeps its data in `directory`. Call [`start`](ServerBuilder::start) to run
    /// it.
    pub fn open(directory: impl AsRef<Path>) -> ServerBuilder<R> {
        ServerBuilder::new(directory.as_ref())
    }

    fn new(running: Running, handle: Handle<Machine<R>>, operator: Arc<Operator>) -> Self {
        let (book, surroundings) = (Arc::clone(&operator.book), Arc::clone(&operator.surroundings));
        let access = Access::new(Arc::new(MainGroup { handle: handle.clone(), book, surroundings }));
        let groups = Arc::clone(&running.groups);
        Self { running: Mutex::new(running), handle, operator, access, groups }
    }

    /// Returns the id of the cluster, which you can [give to its clients](ConnectionBuilder::cluster_id).
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.operator.founders.cluster()
    }

    /// Sets the timeout of [`call`](Self::call), [`read`](Self::read) and similar methods. Default: 10 seconds.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.access = self.access.with_timeout(timeout);
        self
    }

    /// Sets how long the cluster remembers the keys of [`call_once`](Self::call_once). Default: one day. See
    /// [`Session::with_key_lifetime`](crate::sessions::Session::with_key_lifetime).
    #[must_use]
    pub fn with_key_lifetime(mut self, lifetime: Duration) -> Self {
        self.access = self.access.with_key_lifetime(lifetime);
        self
    }

    /// Proposes a command, waits until the cluster has applied it, and returns the reply. The command takes effect
    /// exactly once, even if the leader changes meanwhile.
    ///
    /// # Errors
    /// [`CallError`] says whether the command may have taken effect.
    pub fn call(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        self.access.call(command.borrow())
    }

    /// Like [`call`](Self::call), but the command takes effect only once for each `key` that you choose, even if this
    /// program is restarted, or another program calls with the same key. See
    /// [`Session::call_once`](crate::sessions::Session::call_once).
    ///
    /// # Errors
    /// The same as [`call`](Self::call).
    pub fn call_once(
        &self,
        key: impl AsRef<[u8]>,
        command: impl Borrow<R::Command>,
    ) -> Result<R::Reply, CallError> {
        self.access.call_once(key.as_ref(), command.borrow())
    }

    /// Sets how many keys of [`call_once`](Self::call_once) the cluster remembers at most, for all servers and clients.
    /// Default: one million. See [the guide](crate::guide::limits#keys-of-call_once).
    ///
    /// # Errors
    /// The same as [`call`](Self::call). It is safe to call this again.
    pub fn set_key_budget(&self, keys: u64) -> Result<(), CallError> {
        self.access.set_key_budget(keys)
    }

    /// Proposes a command without waiting for the reply. A thread can wait for the returned [`Call`], or a task can
    /// await it as a future.
    ///
    /// # Errors
    /// [`CallError::Encoding`] if the command's type cannot be encoded.
    pub fn propose(&self, command: impl Borrow<R::Command>) -> Result<Call<R>, CallError> {
        self.access.propose(command.borrow())
    }

    /// Passes the state to `look`, and returns its result. The read is linearizable: `look` sees the effect of every
    /// command that any client knew to be applied before this call.
    ///
    /// `look` must be short, because the server applies no commands while it runs. Clone the data if you need more
    /// time.
    ///
    /// # Errors
    /// [`CallError`] if no leader has confirmed within the timeout that the state is current.
    pub fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.read_at(Consistency::Linearizable, look)
    }

    /// Like [`read`](Self::read), but `consistency` determines how current the state must be. With
    /// [`Consistency::Local`], `look` sees the state of this server, which works even if the server cannot reach the
    /// others.
    ///
    /// # Errors
    /// The same as [`read`](Self::read).
    pub fn read_at<T: Send + 'static>(
        &self,
        consistency: Consistency,
        look: impl FnOnce(&R::View) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.access.read_at(consistency, look)
    }

    /// Like [`read`](Self::read), but does not wait. A thread can wait for the result, or a task can await it as a
    /// future.
    pub fn query<T: Send + 'static>(&self, look: impl FnOnce(&R::View) -> T + Send + 'static) -> Reading<T> {
        self.access.query(look)
    }

    /// Waits until `look` returns `Some` for the state, and returns the value. For example, a worker can wait for a
    /// job:
    ///
    /// ```no_run
    /// # use std::collections::VecDeque;
    /// # use quorate::{Replicated, Server, typed::CallError};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Queue(VecDeque<String>);
    /// # impl Replicated for Queue { type Command = (); type Reply = (); fn apply(&mut self, (): ()) {} }
    /// # fn example(server: &Server<Queue>) -> Result<(), CallError> {
    /// let job = server.read_when(|queue| queue.0.front().cloned())?;
    /// # drop(job);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The first state that `look` sees is as current as for [`read`](Self::read). After that, `look` is called again
    /// whenever the state has changed, and never sees an older state after a newer one. If the state changes quickly,
    /// `look` sees only the result of several changes. If it must see every change, keep a history in the state, as the
    /// example `watch` does.
    ///
    /// As for `read`, `look` must be short. It must not have side effects, because it may be called any number of
    /// times.
    ///
    /// # Errors
    /// [`CallError::NotYet`] if `look` has returned `None` until the timeout: in that case, call this again. Otherwise
    /// the same as [`read`](Self::read).
    pub fn read_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Result<T, CallError> {
        self.access.read_when(look)
    }

    /// Like [`read_when`](Self::read_when), but does not wait. A thread can wait for the result, or a task can await it
    /// as a future.
    pub fn query_when<T: Send + 'static>(
        &self,
        look: impl Fn(&R::View) -> Option<T> + Send + Sync + 'static,
    ) -> Waiting<T> {
        self.access.query_when(look)
    }

    /// Returns a builder for a **group**: another replicated state on the same servers, with its own leader.
    /// [`start`](GroupBuilder::start) runs it.
    ///
    /// A server can have thousands of groups. They share its log, its port, its connections and its threads, and an
    /// idle group uses almost no resources. You can create groups at any time, by running the same code on every
    /// server:
    ///
    /// ```no_run
    /// # use quorate::{Replicated, Server};
    /// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    /// # struct Orders;
    /// # impl Replicated for Orders { type Command = u32; type Reply = (); fn apply(&mut self, _: u32) {} }
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let addresses = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];
    /// // This server has groups, but no state of its own.
    /// let server = Server::open("data/1").listen(addresses[0]).secret_file("cluster.secret").cluster(addresses).start(())?;
    /// let orders = server.group("orders").start(Orders::default())?;
    /// orders.call(17)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn group(&self, name: impl Into<String>) -> GroupBuilder {
        GroupBuilder::new(&self.groups, name.into())
    }

    /// Removes a group from all servers, **and deletes its state**. A server that is down deletes its replica when it
    /// is running again.
    pub fn remove_group(&self, name: impl Into<String>) -> Operation {
        let (groups, name) = (Arc::clone(&self.groups), name.into());
        Operation::begin(move || groups.remove(&name))
    }

    /// Adds the server at `address` to the cluster. The server must be running, and [waiting to be
    /// added](ServerBuilder::wait_to_be_added). A server that was started with [`join`](ServerBuilder::join) is added
    /// without this.
    ///
    /// This and the operations below work on any server of the cluster.
    pub fn add(&self, address: impl Into<String>) -> Operation {
        let address = address.into();
        self.operator.begin(async move |operator| operator.add(&address).await)
    }

    /// Removes a server from the cluster. `server` is its address or its id (`n3`). When the operation has finished,
    /// you can switch the server off.
    pub fn remove(&self, server: impl Into<String>) -> Operation {
        let server = server.into();
        self.operator.begin(async move |operator| operator.remove(operator.find(&server).await?).await)
    }

    /// Adds the server at the address `new`, which must be [waiting to be added](ServerBuilder::wait_to_be_added), and
    /// then removes the server `old`, which is given by its address or its id (`n3`).
    pub fn replace(&self, old: impl Into<String>, new: impl Into<String>) -> Operation {
        let (old, new) = (old.into(), new.into());
        self.operator.begin(async move |operator| operator.replace(&old, &new).await)
    }

    /// Transfers leadership to another server. `server` is its address or its id (`n3`).
    pub fn transfer(&self, server: impl Into<String>) -> Operation {
        let server = server.into();
        self.operator.begin(async move |operator| operator.transfer(operator.find(&server).await?).await)
    }

    /// Writes the state of the whole cluster into one file, from which you can [start a new cluster](crate::backup).
    /// The cluster continues to work meanwhile.
    ///
    /// The backup contains every command that was acknowledged before this call, in the server's own state and in each
    /// [group](Self::group). It can be taken on any server. The file gets its final name only when all of it is
    /// durable.
    pub fn backup(&self, path: impl AsRef<Path>) -> Operation {
        let (groups, path) = (Arc::clone(&self.groups), path.as_ref().to_owned());
        Operation::begin(move || groups.save_backup(&path).or_else(|error| refused(error.to_string())))
    }

    /// Returns the ids and addresses of the cluster's servers, as far as this server knows them.
    #[must_use]
    pub fn addresses(&self) -> Vec<(crate::NodeId, String)> {
        let directory = self.operator.book.directory();
        directory.listings().map(|(node, listing)| (node, listing.address.clone())).collect()
    }

    /// Returns a report on the server: its role, the other members, the disk, and current problems.
    #[must_use]
    pub fn report(&self) -> ServerReport {
        self.operator.report(&self.groups)
    }

    /// Returns the [version](crate::Replicated::VERSION) of the state that is active, as far as this server knows.
    #[must_use]
    pub fn state_version(&self) -> u32 {
        self.operator.book.versions.in_force(GroupId::MAIN)
    }

    /// Returns all metrics of the server, for Prometheus: see `docs/metrics.md`.
    #[must_use]
    pub fn metrics(&self) -> crate::metrics::Metrics {
        self.handle.metrics()
    }

    /// Returns why the server has stopped by itself, or `None` while it is running.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.handle.stop_reason()
    }

    /// Waits until the server has stopped, and returns the reason. Use this in the main thread of a program that only
    /// runs a server.
    ///
    /// A server stops when the program [stops](Self::stop) it, and when it cannot continue, for example because its
    /// disk is broken. In the second case, the program should exit with an error, so that a supervisor such as systemd
    /// restarts it.
    pub fn wait(&self) -> StopReason {
        let stopped = self.handle.status_changes().find_map(|status| status.stopped);
        stopped.unwrap_or(StopReason::Requested)
    }

    /// Stops the server, and waits until it has ended. A leader first transfers its leadership, so that the others need
    /// not wait for an election timeout.
    ///
    /// It is possible to call this while another thread [waits](Self::wait).
    ///
    /// # Errors
    /// [`StopReason`] if the server had already stopped by itself.
    pub fn stop(&self) -> Result<(), StopReason> {
        self.running.lock().stop()
    }
}

impl<R: State> fmt::Debug for Server<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("status", &self.handle.status()).finish_non_exhaustive()
    }
}
