//! Finds waits that could never end, because the thread that waits is the one that must answer.

use std::cell::Cell;

use crate::per_thread;

/// What a thread does for the runtime. The user's code runs on these threads too, and must not wait there for
/// something that only the same thread can do.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum ThreadRole {
    #[default]
    /// Any other thread.
    None,
    /// A main loop.
    Loop,
    /// With the address of the applier's `Activity`, which identifies it.
    Applier(usize),
}

impl ThreadRole {
    /// Returns whether this thread must not wait for the applier `self`, because it is that applier or a main
    /// loop.
    pub fn needs_this_thread(self) -> bool {
        let own = THREAD_ROLE.get();
        own == Self::Loop || (own == self && own != Self::None)
    }

    /// Returns whether this thread works for any node. It must not wait for something that needs several
    /// groups then.
    pub fn is_any() -> bool {
        THREAD_ROLE.get() != Self::None
    }
}

per_thread! {
    /// The role of this thread.
    pub static THREAD_ROLE: Cell<ThreadRole> = const { Cell::new(ThreadRole::None) };
}
