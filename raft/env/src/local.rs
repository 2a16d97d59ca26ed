//! Values of which each process or each thread has its own. A plain `static` or `thread_local!` would be shared by all
//! simulated processes and threads.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{Arc, OnceLock},
    thread::LocalKey,
};

use super::simulated;

/// A `static` of which each process has its own. It begins with the default value.
pub struct PerProcess<T>(OnceLock<Arc<T>>);

impl<T: Default + Send + Sync + 'static> PerProcess<T> {
    pub const fn new() -> Self {
        Self(OnceLock::new())
    }

    pub fn get(&'static self) -> Arc<T> {
        let key = std::ptr::from_ref(self).addr();
        let own =
            simulated().and_then(|env| env.process_local(key, || Arc::new(T::default())).downcast().ok());
        own.unwrap_or_else(|| Arc::clone(self.0.get_or_init(Arc::default)))
    }
}

/// A `static` of which each thread has its own. [`per_thread`](crate::per_thread) declares it.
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
