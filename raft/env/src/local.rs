//! Per-process and per-thread values. A plain `static` or `thread_local!` would be shared by all simulated
//! processes and threads.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{Arc, OnceLock},
    thread::LocalKey,
};

use super::simulated;

/// A per-process `static`, initialized to the default value. A forked child gets a fresh value, because it
/// lacks the threads that its parent's value relies on.
pub struct PerProcess<T>(OnceLock<Box<ProcessValue<T>>>);

/// A node in a linked list of per-process values. A forked child appends its value, because replacing the
/// parent's would need a lock that might be held during the `fork`.
struct ProcessValue<T> {
    process: u32,
    value: Arc<T>,
    child: PerProcess<T>,
}

impl<T: Default + Send + Sync + 'static> PerProcess<T> {
    pub const fn new() -> Self {
        Self(OnceLock::new())
    }

    pub fn get(&'static self) -> Arc<T> {
        let key = std::ptr::from_ref(self).addr();
        let own =
            simulated().and_then(|env| env.process_local(key, || Arc::new(T::default())).downcast().ok());
        own.unwrap_or_else(|| self.of_process(std::process::id()))
    }

    fn of_process(&self, process: u32) -> Arc<T> {
        let first = self
            .0
            .get_or_init(|| Box::new(ProcessValue { process, value: Arc::default(), child: Self::new() }));
        if first.process == process { Arc::clone(&first.value) } else { first.child.of_process(process) }
    }
}

/// A per-thread `static`, declared with [`per_thread`](crate::per_thread).
pub struct PerThread<T: 'static> {
    pub real: LocalKey<T>,
    pub create: fn() -> T,
}

/// Declares values like `thread_local!`.
#[macro_export]
macro_rules! per_thread {
    ($($(#[$attribute:meta])* $visibility:vis static $name:ident: $type:ty = const $value:block;)+) => {$(
        $(#[$attribute])*
        $visibility static $name: $crate::PerThread<$type> = {
            thread_local!(static REAL: $type = const $value);
            $crate::PerThread { real: REAL, create: || $value }
        };
    )+};
}

impl<T> PerThread<T> {
    #[inline]
    fn with<R>(&'static self, body: impl FnOnce(&T) -> R) -> R {
        if let Some(env) = simulated() {
            let own = env.thread_local(std::ptr::from_ref(self).addr(), &|| Rc::new((self.create)()));
            if let Some(own) = own.downcast_ref() {
                return body(own);
            }
        }
        self.real.with(body)
    }
}

impl<T: Copy> PerThread<Cell<T>> {
    #[inline]
    pub fn get(&'static self) -> T {
        self.with(Cell::get)
    }

    #[inline]
    pub fn set(&'static self, value: T) {
        self.with(|cell| cell.set(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses fake process IDs, because a real `fork` would need unsafe code.
    #[test]
    fn forked_process_begins_with_the_default_value() {
        static VALUE: PerProcess<OnceLock<u32>> = PerProcess::new();
        VALUE.get().set(0).unwrap();
        for child in [1, 2].map(|step| std::process::id() + step) {
            VALUE.of_process(child).set(child).unwrap();
            assert_eq!(VALUE.of_process(child).get(), Some(&child));
        }
    }
}
