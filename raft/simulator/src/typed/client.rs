//! The client handle that workloads use to access the cluster.

use std::{
    any::{TypeId, type_name},
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{Consistency, GroupApi, client::CallError, internals::Sealed, state::State};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::erased::{decoded, encoded, encoded_command};
use crate::simulation::fail;

/// The release of the user's application that a client belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Release {
    /// The release that the servers are [upgraded from](super::Typed::upgraded_from).
    Earlier,
    Latest,
}

/// A real [`Client`](quorate::Client) on a simulated thread, with a simulated clock. It implements
/// [`GroupApi`], so application code can accept it in place of a [`Group`](quorate::Group).
///
/// Its methods block while the other clients and the servers run. Consecutive requests are usually a few
/// milliseconds apart, but the gap is sometimes much longer, as on a busy machine.
pub struct SimulatedClient<S> {
    thread: Rc<dyn ClientThread>,
    group: usize,
    release: Release,
    consistency: Consistency,
    /// `None` lets the simulator choose the timeout of each request.
    timeout: Option<Duration>,
    state: PhantomData<fn() -> S>,
}

/// An encoded request from a workload.
#[derive(Clone)]
pub(crate) enum UserRequest {
    Call(Bytes),
    Query { query: Bytes, consistency: Consistency },
    Watch { query: Bytes, seen: Bytes, consistency: Consistency },
}

/// The simulated thread behind a [`SimulatedClient`]. It handles encoded requests and replies.
pub(crate) trait ClientThread {
    fn number(&self) -> usize;
    fn now(&self) -> Duration;
    fn sleep(&self, time: Duration);
    fn send(
        &self,
        group: usize,
        release: Release,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError>;
    /// Returns the application release, if any, in which `group` uses the state machine type `state`.
    fn release_of(&self, group: usize, state: TypeId) -> Option<Release>;
}

impl<S: State> SimulatedClient<S> {
    #[track_caller]
    pub(super) fn new(thread: Rc<dyn ClientThread>, group: usize) -> Self {
        let Some(release) = thread.release_of(group, TypeId::of::<S>()) else {
            let state = type_name::<S>();
            fail(&format!(
                "there is no group {group} with state machine type `{state}`; see `Simulation::groups`"
            ));
        };
        Self {
            thread,
            group,
            release,
            consistency: Consistency::Linearizable,
            timeout: None,
            state: PhantomData,
        }
    }

    /// Sends a command, like [`Group::call`](quorate::Group::call).
    ///
    /// # Errors
    /// Returns a [`CallError`] if the call fails. Some simulated timeouts are very short. As in production, a
    /// command that timed out may still take effect later.
    pub fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        self.send(UserRequest::Call(encoded_command(command.borrow())))
    }

    /// Sends a query, like [`Group::query`](quorate::Group::query).
    ///
    /// # Errors
    /// Returns a [`CallError`] if the query fails.
    pub fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
        self.send(UserRequest::Query { query: encoded(query.borrow()), consistency: self.consistency })
    }

    /// Waits until the answer differs from `seen`, like [`Group::watch`](quorate::Group::watch).
    ///
    /// # Errors
    /// Returns [`CallError::WaitTimedOut`] if the answer does not change in time. Otherwise fails like
    /// [`query`](Self::query).
    pub fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError> {
        let query = encoded(query.borrow());
        self.send(UserRequest::Watch { query, seen: encoded(seen), consistency: self.consistency })
    }

    /// Returns a handle whose requests have this timeout. By default, the simulator chooses timeouts between a
    /// millisecond and ten seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// Returns a handle whose queries have this consistency. The default is `Linearizable`.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns a handle to the [group with this number](super::TypedWorkload::for_another_group).
    ///
    /// # Panics
    /// Panics if the group does not exist or has a different state machine type.
    #[must_use]
    #[track_caller]
    pub fn group<T: State>(&self, number: usize) -> SimulatedClient<T> {
        SimulatedClient {
            timeout: self.timeout,
            consistency: self.consistency,
            ..SimulatedClient::new(Rc::clone(&self.thread), number)
        }
    }

    /// Returns this client's ID. Clients are numbered from 0, starting with the first group's clients.
    /// Clients for [leader-only code](super::TypedWorkload::run_leader), one per server, have higher IDs.
    #[must_use]
    pub fn number(&self) -> usize {
        self.thread.number()
    }

    /// Returns the simulated time since the start of the run.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.thread.now()
    }

    /// Sleeps for at least this much simulated time.
    pub fn sleep(&self, time: Duration) {
        self.thread.sleep(time);
    }

    fn send<T: DeserializeOwned>(&self, request: UserRequest) -> Result<T, CallError> {
        let reply = self.thread.send(self.group, self.release, request, self.timeout)?;
        Ok(decoded(&reply))
    }
}

impl<S> Sealed for SimulatedClient<S> {}

impl<S: State> GroupApi<S> for SimulatedClient<S> {
    type Owned = Self;

    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Self::call(self, command)
    }

    fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
        Self::query(self, query)
    }

    fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError> {
        Self::watch(self, query, seen)
    }

    fn with_timeout(&self, timeout: Duration) -> Self {
        Self::with_timeout(self, timeout)
    }

    fn with_consistency(&self, consistency: Consistency) -> Self {
        Self::with_consistency(self, consistency)
    }

    fn now(&self) -> Duration {
        Self::now(self)
    }

    fn sleep(&self, duration: Duration) {
        Self::sleep(self, duration);
    }
}

impl<S> Clone for SimulatedClient<S> {
    fn clone(&self) -> Self {
        Self { thread: Rc::clone(&self.thread), ..*self }
    }
}

impl<S> fmt::Debug for SimulatedClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedClient").field("number", &self.thread.number()).finish_non_exhaustive()
    }
}
