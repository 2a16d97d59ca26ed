//! A loom-based replacement for the library's `env` module, so that every thread interleaving can be
//! explored.
//!
//! Time does not pass, so only zero timeouts expire. A lost wakeup leaves a thread asleep forever, and the
//! test fails with a deadlock.

pub(crate) use std::time::Instant;

pub(crate) use crate::channel;

pub(crate) mod thread {
    use std::time::Duration;

    pub(crate) use loom::thread::{Thread, current};

    pub(crate) fn park_timeout(timeout: Duration) {
        if timeout.is_zero() { loom::thread::yield_now() } else { loom::thread::park() }
    }
}

pub(crate) mod sync {
    use std::{
        ops::{Deref, DerefMut},
        sync::PoisonError,
        time::Duration,
    };

    pub(crate) use loom::sync::atomic::{AtomicUsize, Ordering};

    /// A mutex with the methods of `parking_lot`.
    #[derive(Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    /// `None` only while the thread waits for a [`Condvar`].
    pub(crate) struct MutexGuard<'a, T>(Option<loom::sync::MutexGuard<'a, T>>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard(Some(self.0.lock().unwrap_or_else(PoisonError::into_inner)))
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().unwrap()
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().unwrap()
        }
    }

    /// A condition variable with the methods of `parking_lot`.
    #[derive(Default)]
    pub(crate) struct Condvar(loom::sync::Condvar);

    impl Condvar {
        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }

        pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
            let waiting = guard.0.take().unwrap();
            guard.0 = Some(self.0.wait(waiting).unwrap_or_else(PoisonError::into_inner));
        }

        pub(crate) fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, _timeout: Duration) -> bool {
            self.wait(guard);
            false
        }
    }
}

pub(crate) mod thread_role {
    /// No thread here is an applier or a main loop.
    #[derive(Clone, Copy)]
    pub(crate) enum ThreadRole {
        None,
    }

    impl ThreadRole {
        pub(crate) const fn needs_this_thread(self) -> bool {
            false
        }
    }
}
