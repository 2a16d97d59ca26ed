//! The client handle that workloads use to access the cluster.

use std::{
    any::{TypeId, type_name},
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use quorate::{
    Consistency, GroupApi, Pending,
    client::CallError,
    internals::{Sealed, Waitable, pending},
    node::typed::internals::SeenAnswer,
    state::State,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::encoding::{decoded, encoded, encoded_command};
use crate::violation::fail;

/// The release of the user's application that a client belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Release {
    /// The release that the servers are [upgraded from](super::Typed::upgraded_from).
    Earlier,
    Latest,
}

/// A real [`Client`](quorate::Client) on a simulated thread, with a simulated clock. It implements
/// [`GroupApi`], so application code can accept it in place of a [`Group`](quorate::Group).
///
/// Its methods block while the other clients and the servers run. Consecutive requests are usually a few
/// milliseconds apart, but the gap is sometimes much longer, as on a busy machine. The `*_async` methods leave no
/// gap. Collect their results with [`Pending::wait`], in the task that sent them.
pub struct SimulatedClient<S> {
    thread: Rc<dyn ClientThread>,
    handle: UserHandle,
    consistency: Consistency,
    /// `None` lets the simulator choose the timeout of each request.
    timeout: Option<Duration>,
    state: PhantomData<fn() -> S>,
}

/// Identifies the handle through which a workload sends a request.
#[derive(Clone, Copy)]
pub(crate) struct UserHandle {
    pub(crate) group: usize,
    pub(crate) release: Release,
    /// Set if the handle is [ordered](SimulatedClient::ordered).
    pub(crate) order: Option<u64>,
}

/// An encoded request from a workload.
#[derive(Clone)]
pub(crate) enum UserRequest {
    Call(Bytes),
    Query { query: Bytes, consistency: Consistency },
    Watch { query: Bytes, seen: Bytes, consistency: Consistency, is_change: IsChange },
}

/// Returns whether a watch that has seen the first encoded answer would return the second.
pub(crate) type IsChange = fn(&Bytes, &Bytes) -> bool;

fn is_change<T: PartialEq + Serialize + DeserializeOwned>(seen: &Bytes, answer: &Bytes) -> bool {
    let change = SeenAnswer::<T>::new(&decoded(seen)).and_then(|seen| seen.decode_change(answer));
    !matches!(change, Ok(None))
}

/// The simulated thread behind a [`SimulatedClient`]. It handles encoded requests and replies.
pub(crate) trait ClientThread {
    fn number(&self) -> usize;
    fn now(&self) -> Duration;
    fn sleep(&self, time: Duration);
    fn send(
        &self,
        handle: UserHandle,
        request: UserRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, CallError>;
    /// Sends a request without waiting for its result.
    fn begin(&self, handle: UserHandle, request: UserRequest) -> Pending<Bytes>;
    /// Returns the number of a new ordered handle.
    fn new_order(&self) -> u64;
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
            handle: UserHandle { group, release, order: None },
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
    pub fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
    where
        S::Answer: PartialEq,
    {
        self.send(self.watch_request(query.borrow(), seen))
    }

    /// Like [`call`](Self::call), but does not block.
    pub fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
        self.begin(UserRequest::Call(encoded_command(command.borrow())))
    }

    /// Like [`query`](Self::query), but does not block.
    pub fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
        self.begin(UserRequest::Query { query: encoded(query.borrow()), consistency: self.consistency })
    }

    /// Like [`watch`](Self::watch), but does not block.
    pub fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
    where
        S::Answer: PartialEq,
    {
        self.begin(self.watch_request(query.borrow(), seen))
    }

    fn watch_request(&self, query: &S::Query, seen: &S::Answer) -> UserRequest
    where
        S::Answer: PartialEq,
    {
        let consistency = self.consistency;
        UserRequest::Watch {
            query: encoded(query),
            seen: encoded(seen),
            consistency,
            is_change: is_change::<S::Answer>,
        }
    }

    /// Returns a handle whose reads keep their place, like [`Group::ordered`](quorate::Group::ordered).
    #[must_use]
    pub fn ordered(&self) -> Self {
        Self { handle: UserHandle { order: Some(self.thread.new_order()), ..self.handle }, ..self.clone() }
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
        let group = SimulatedClient {
            timeout: self.timeout,
            consistency: self.consistency,
            ..SimulatedClient::new(Rc::clone(&self.thread), number)
        };
        if self.handle.order.is_some() { group.ordered() } else { group }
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
        let reply = self.thread.send(self.handle, request, self.timeout)?;
        Ok(decoded(&reply))
    }

    fn begin<T: DeserializeOwned>(&self, request: UserRequest) -> Pending<T> {
        pending(Decoding(self.thread.begin(self.handle, request)))
    }
}

/// Decodes the result of a request.
struct Decoding(Pending<Bytes>);

impl<T: DeserializeOwned> Waitable<T, CallError> for Decoding {
    fn wait(&mut self, timeout: Duration) -> Result<T, CallError> {
        Ok(decoded(&self.0.wait(timeout)?))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        Pin::new(&mut self.0).poll(context).map_ok(|reply| decoded(&reply))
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

    fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
    where
        S::Answer: PartialEq,
    {
        Self::watch(self, query, seen)
    }

    fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
        Self::call_async(self, command)
    }

    fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
        Self::query_async(self, query)
    }

    fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
    where
        S::Answer: PartialEq,
    {
        Self::watch_async(self, query, seen)
    }

    fn ordered(&self) -> Self {
        Self::ordered(self)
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
