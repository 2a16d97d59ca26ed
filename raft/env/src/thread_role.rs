//! Detects self-deadlocks, where a thread waits for a result that only it can produce.

use std::cell::Cell;

use crate::per_thread;

/// A thread's role in the runtime. Application code also runs on these threads, and must not block on work
/// that only the same thread can do.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum ThreadRole {
    #[default]
    /// Any other thread.
    None,
    /// A main loop.
    Loop,
    /// An applier, identified by the address of its `Activity`.
    Applier(usize),
}

impl ThreadRole {
    /// Returns whether this thread must not wait for the applier `self`, because it is that applier or a main
    /// loop.
    pub fn needs_this_thread(self) -> bool {
        let own = THREAD_ROLE.get();
        own == Self::Loop || (own == self && own != Self::None)
    }

    /// Returns whether this thread is a main loop.
    pub fn is_loop() -> bool {
        THREAD_ROLE.get() == Self::Loop
    }

    /// Returns whether this thread is a main loop or applier of any node. Such a thread must not block on an
    /// operation that involves multiple groups.
    pub fn is_any() -> bool {
        THREAD_ROLE.get() != Self::None
    }
}

per_thread! {
    /// The role of this thread.
    pub static THREAD_ROLE: Cell<ThreadRole> = const { Cell::new(ThreadRole::None) };
}
