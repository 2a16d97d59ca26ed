//! Handles for using a cluster: [`Group`] for a replicated state machine, and [`Client`] for applications
//! that do not run a server. See the guide (`docs/guide/clients.md`).

// A request goes from a `handle` to its `queue`, which retries it, and from there to a `route`, which makes one
// attempt. A remote route uses `crate::connection`. Any stage may end the request with a `CallError` from `error.rs`.

#![expect(clippy::wildcard_enum_match_arm, reason = "most kinds of errors are treated alike")]

mod error;
mod handle;
mod queue;
mod route;

use std::{fmt, ops::Deref, sync::Arc, time::Duration};

#[doc(hidden)]
pub use self::handle::pending::Waitable;
pub(crate) use self::route::ForwardedBatch;
pub use self::{
    error::CallError,
    handle::{
        builder::ClientBuilder,
        feed::{Change, Feed, FeedError},
        group::Group,
        leadership::GroupLeadership,
        local_group::LocalGroup,
        pending::Pending,
    },
};
use self::{queue::CloseBarrier, route::GroupRoute};
pub use crate::sessions::SessionUsage;
use crate::{connection::GroupRef, node::Consistency, protocol::CALL_TIMEOUT, state::State};

/// A client for a cluster of [`Server`](crate::Server)s, for applications that do not run a server
/// themselves. It dereferences to the main [`Group`], which has the methods for commands and reads.
///
/// A client starts with the addresses of some servers and discovers the rest from them. It sends requests to
/// the leader. If a server is unresponsive, the client fails over to another one without any command taking
/// effect twice. It never sends requests to servers of another cluster (`docs/guide/clients.md`).
///
/// The client also retains the configured addresses. If one of them is a proxy, it therefore works even if it cannot
/// reach the servers directly.
///
/// A server counts as unresponsive once the client has received nothing from it for three seconds. Servers send several
/// keepalives per second, even while their state machine is busy, so a slow read or a slow link causes no failover.
///
/// If connections to an address keep failing, the client backs off before retrying a request there. The backoff is at
/// most a quarter of the time since the address started failing, and never more than two seconds. New requests are
/// attempted immediately.
///
/// Clones and [groups](Self::group) share one connection to each server, and can be used by many threads. A connection
/// that no group uses is closed within a minute.
///
/// Dropping the last handle closes the client's sessions (`docs/guide/limits.md`). The drop waits up to one
/// second for the cluster's response, so that the process can exit right afterward.
///
/// ```no_run
/// # use quorate::{Client, Replicated};
/// # fn example<R: Replicated>(command: R::Command) -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::<R>::builder(["10.0.0.1:7000", "10.0.0.2:7000"]).secret_file("client.secret")?.build();
/// let reply = client.call(command)?;
/// # drop(reply);
/// # Ok(())
/// # }
/// ```
pub struct Client<S> {
    main: Group<S>,
}

impl<S: State> ClientBuilder<Client<S>> {
    /// Builds the client, which connects lazily on first use.
    #[must_use]
    pub fn build(self) -> Client<S> {
        let timeout = self.timeout;
        let pool = self.into_client_pool();
        let route = GroupRoute::of_client(GroupRef::main(), pool);
        Client { main: Group::new(route, timeout, Some(Arc::new(CloseBarrier::new()))) }
    }
}

impl<S: State> Client<S> {
    /// Returns a client builder. `addresses` lists some of the cluster's servers, at least one of which must
    /// be running when the client first connects.
    pub fn builder<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ClientBuilder<Self> {
        ClientBuilder::new(addresses, CALL_TIMEOUT)
    }

    /// Returns a client for servers that run without a secret. For other servers, use
    /// [`builder`](Self::builder).
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        Self::builder(addresses).build()
    }

    /// Returns the client's cluster ID. Unless [configured](ClientBuilder::cluster_id), the ID is `None`
    /// until a server responds. It never changes afterward.
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.main.pool().pin().id()
    }

    /// Like [`Group::with_timeout`], but returns a client.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { main: self.main.with_timeout(timeout) }
    }

    /// Like [`Group::with_consistency`], but returns a client.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { main: self.main.with_consistency(consistency) }
    }

    /// Like [`Group::with_background_reads`], but returns a client.
    #[must_use]
    pub fn with_background_reads(&self) -> Self {
        Self { main: self.main.with_background_reads() }
    }

    /// Like [`Group::with_follower_reads`], but returns a client.
    #[must_use]
    pub fn with_follower_reads(&self) -> Self {
        Self { main: self.main.with_follower_reads() }
    }

    /// Like [`Group::ordered`], but returns a client.
    #[must_use]
    pub fn ordered(&self) -> Self {
        Self { main: self.main.ordered() }
    }

    /// Returns a handle to the [group](crate::Server::group) with this name. The handle inherits the options
    /// set by the `with_*` methods and by [`ordered`](Self::ordered). There is no order between groups.
    ///
    /// The handle resolves the name on its first request. If the group is removed after serving a request,
    /// all further requests fail, even if a new group is created with the same name.
    #[must_use]
    pub fn group<T: State>(&self, name: impl Into<String>) -> Group<T> {
        self.main.sibling(name.into())
    }
}

impl<S> Deref for Client<S> {
    type Target = Group<S>;

    fn deref(&self) -> &Group<S> {
        &self.main
    }
}

impl<S> AsRef<Group<S>> for Client<S> {
    fn as_ref(&self) -> &Group<S> {
        &self.main
    }
}

impl<S> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self { main: self.main.clone() }
    }
}

impl<S> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}
