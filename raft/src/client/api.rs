//! The requests that a program and its simulation have in common.

use std::{borrow::Borrow, ops::Deref};

use super::{CallError, Group};
use crate::state::State;

/// Sends commands and queries to a replicated state. A function that takes this instead of a [`Group`] also
/// runs in the simulator (`docs/guide/testing.md`).
///
/// It is implemented by `Group`, and by [`Client`](crate::Client) and [`Server`](crate::Server) for their main
/// group.
pub trait GroupApi<S: State> {
    /// See [`Group::call`].
    ///
    /// # Errors
    /// [`CallError`].
    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError>;

    /// See [`Group::query`].
    ///
    /// # Errors
    /// [`CallError`].
    fn query(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError>;
}

impl<S: State> GroupApi<S> for Group<S> {
    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Self::call(self, command)
    }

    fn query(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Self::query(self, command)
    }
}

impl<S: State, T: Deref<Target = Group<S>>> GroupApi<S> for T {
    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Group::call(self, command)
    }

    fn query(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
        Group::query(self, command)
    }
}
