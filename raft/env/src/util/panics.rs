//! Handles panics in application code.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// Invokes an application callback and catches any panic, so that the node keeps running. The panic hook
/// still reports it.
pub fn call<T>(callback: impl FnOnce(T), argument: T) {
    let _panic = catch_unwind(AssertUnwindSafe(|| callback(argument)));
}

/// Returns the message of a panic, if it has one.
pub fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("non-string panic payload")
}
