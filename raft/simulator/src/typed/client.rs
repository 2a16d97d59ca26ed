//! The handle through which the code of a workload uses the cluster.

use std::{
    any::{TypeId, type_name},
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{Consistency, GroupApi, client::CallError, state::State};

use super::erased::{decoded, encoded};
use crate::simulation::fail;

/// A real [`Client`](quorate::Client) on a simulated thread, with a simulated clock. It implements
/// [`GroupApi`], so a function of your program can take it in place of a [`Group`](quorate::Group).
///
/// Its methods block, and the other clients and the servers run meanwhile. Two requests are a few
/// milliseconds apart, and sometimes much more, as on a busy machine.
pub struct SimulatedClient<S> {
    thread: Rc<dyn ClientThread>,
    group: usize,
    consistency: Consistency,
    state: PhantomData<fn() -> S>,
}

/// The thread of a client, with encoded commands and replies.
pub(crate) trait ClientThread {
    fn number(&self) -> usize;
    fn now(&self) -> Duration;
    fn sleep(&self, time: Duration);
    /// Sends a query with this consistency, or else a command.
    fn send(&self, group: usize, command: Bytes, query: Option<Consistency>) -> Result<Bytes, CallError>;
    /// Returns the type of a group's state, if the group exists.
    fn state_type(&self, group: usize) -> Option<TypeId>;
}

impl<S: State> SimulatedClient<S> {
    pub(super) fn new(thread: Rc<dyn ClientThread>, group: usize) -> Self {
        Self { thread, group, consistency: Consistency::Linearizable, state: PhantomData }
    }

    /// Sends a command, like [`Group::call`](quorate::Group::call).
    ///
    /// # Errors
    /// [`CallError`]. Some timeouts are very short. The command may still take effect later, as in production.
    pub fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        self.send(command.borrow(), None)
    }

    /// Sends a read-only command, like [`Group::query`](quorate::Group::query).
    ///
    /// # Errors
    /// [`CallError`].
    ///
    /// # Panics
    /// Panics if the state does not answer this command as a query.
    pub fn query(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        self.send(command.borrow(), Some(self.consistency))
    }

    /// Returns a handle whose queries have this consistency. The default is `Linearizable`.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..Self::new(Rc::clone(&self.thread), self.group) }
    }

    /// Returns a handle of the [group with this number](super::TypedWorkload::for_another_group).
    ///
    /// # Panics
    /// Panics if there is no such group, or if its state has another type.
    #[must_use]
    #[track_caller]
    pub fn group<T: State>(&self, number: usize) -> SimulatedClient<T> {
        if self.thread.state_type(number) != Some(TypeId::of::<T>()) {
            let state = type_name::<T>();
            fail(&format!("there is no group {number} with the state `{state}`: see `Simulation::groups`"));
        }
        SimulatedClient::new(Rc::clone(&self.thread), number)
    }

    /// Returns the number of this client. They are counted from 0, beginning with those of the first group.
    #[must_use]
    pub fn number(&self) -> usize {
        self.thread.number()
    }

    /// Returns the simulated time since the beginning.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.thread.now()
    }

    /// Lets at least this much simulated time pass.
    pub fn sleep(&self, time: Duration) {
        self.thread.sleep(time);
    }

    fn send(&self, command: &S::Command, query: Option<Consistency>) -> Result<S::Reply, CallError> {
        let reply = self.thread.send(self.group, encoded(command), query)?;
        Ok(decoded(&reply))
    }
}

impl<S: State> GroupApi<S> for SimulatedClient<S> {
    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Self::call(self, command)
    }

    fn query(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Self::query(self, command)
    }
}

impl<S> fmt::Debug for SimulatedClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedClient").field("number", &self.thread.number()).finish_non_exhaustive()
    }
}
