//! The interface that lets the same client code run in production and in the simulator.

use std::{borrow::Borrow, sync::Arc, time::Duration};

use crate::{
    client::{CallError, Client, Group, LocalGroup, Pending},
    env,
    node::Consistency,
    server::Server,
    state::State,
};

/// Prevents applications from implementing [`GroupApi`], so that methods can be added later.
pub trait Sealed {}

/// A handle to a replicated state machine, real or simulated. A function that takes `&impl GroupApi<S>` also runs
/// in the simulator (`docs/guide/testing.md`).
///
/// This trait is sealed. It is implemented for [`Group`], [`LocalGroup`], [`Client`], [`Server`]
/// and the simulator's client, and for references and `Arc`s of them.
///
/// ```
/// # use std::sync::Arc;
/// use quorate::{Client, GroupApi, Server};
///
/// fn is_available(group: impl GroupApi<()>) -> bool {
///     group.with_timeout(std::time::Duration::from_secs(1)).query(()).is_ok()
/// }
///
/// fn both(client: &Client<()>, server: Arc<Server<()>>) -> bool {
///     is_available(client) && is_available(server)
/// }
/// ```
pub trait GroupApi<S: State>: Sealed {
    /// The handle that `ordered` and the `with_*` methods return.
    type Owned: GroupApi<S> + Clone + 'static;

    /// See [`Group::call`].
    ///
    /// # Errors
    /// [`CallError`].
    fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError>;

    /// See [`Group::query`].
    ///
    /// # Errors
    /// [`CallError`].
    fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError>;

    /// See [`Group::watch`].
    ///
    /// # Errors
    /// [`CallError`].
    fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
    where
        S::Answer: PartialEq;

    /// See [`Group::call_async`].
    fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply>;

    /// See [`Group::query_async`].
    fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer>;

    /// See [`Group::watch_async`].
    fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
    where
        S::Answer: PartialEq;

    /// See [`Group::ordered`].
    #[must_use]
    fn ordered(&self) -> Self::Owned;

    /// See [`Group::with_timeout`].
    #[must_use]
    fn with_timeout(&self, timeout: Duration) -> Self::Owned;

    /// See [`Group::with_consistency`].
    #[must_use]
    fn with_consistency(&self, consistency: Consistency) -> Self::Owned;

    /// Reads the caller's monotonic clock, which has an arbitrary origin. Unlike `Instant::now`, this follows
    /// simulated time.
    fn now(&self) -> Duration;

    /// Blocks the caller for `duration`. Unlike `thread::sleep`, this follows simulated time.
    fn sleep(&self, duration: Duration);
}

/// Implements [`GroupApi`] for a handle that dereferences to a [`Group`], and has its own `with_*` methods.
macro_rules! impl_group_api {
    ($handle:ident) => {
        impl<S> Sealed for $handle<S> {}

        impl<S: State> GroupApi<S> for $handle<S> {
            type Owned = Self;

            fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
                Group::<S>::call(self, command)
            }

            fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
                Group::<S>::query(self, query)
            }

            fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
            where
                S::Answer: PartialEq,
            {
                Group::<S>::watch(self, query, seen)
            }

            fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
                Group::<S>::call_async(self, command)
            }

            fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
                Group::<S>::query_async(self, query)
            }

            fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
            where
                S::Answer: PartialEq,
            {
                Group::<S>::watch_async(self, query, seen)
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
                env::monotonic_time()
            }

            fn sleep(&self, duration: Duration) {
                env::thread::sleep(duration);
            }
        }
    };
}

impl_group_api!(Group);
impl_group_api!(LocalGroup);
impl_group_api!(Client);
impl_group_api!(Server);

/// Implements [`GroupApi`] for a pointer to a handle `T`.
macro_rules! forward_group_api {
    ($pointer:ty) => {
        impl<T: Sealed> Sealed for $pointer {}

        impl<S: State, T: GroupApi<S>> GroupApi<S> for $pointer {
            type Owned = T::Owned;

            fn call(&self, command: impl Borrow<S::Command>) -> Result<S::Reply, CallError> {
                T::call(self, command)
            }

            fn query(&self, query: impl Borrow<S::Query>) -> Result<S::Answer, CallError> {
                T::query(self, query)
            }

            fn watch(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Result<S::Answer, CallError>
            where
                S::Answer: PartialEq,
            {
                T::watch(self, query, seen)
            }

            fn call_async(&self, command: impl Borrow<S::Command>) -> Pending<S::Reply> {
                T::call_async(self, command)
            }

            fn query_async(&self, query: impl Borrow<S::Query>) -> Pending<S::Answer> {
                T::query_async(self, query)
            }

            fn watch_async(&self, query: impl Borrow<S::Query>, seen: &S::Answer) -> Pending<S::Answer>
            where
                S::Answer: PartialEq,
            {
                T::watch_async(self, query, seen)
            }

            fn ordered(&self) -> T::Owned {
                T::ordered(self)
            }

            fn with_timeout(&self, timeout: Duration) -> T::Owned {
                T::with_timeout(self, timeout)
            }

            fn with_consistency(&self, consistency: Consistency) -> T::Owned {
                T::with_consistency(self, consistency)
            }

            fn now(&self) -> Duration {
                T::now(self)
            }

            fn sleep(&self, duration: Duration) {
                T::sleep(self, duration);
            }
        }
    };
}

forward_group_api!(&T);
forward_group_api!(Arc<T>);
