//! Catches panics in simulated code, so that they are reported as violations instead of being printed.

use std::{
    cell::{Cell, RefCell},
    panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind},
    sync::Once,
};

use quorate::internals::panic_message;

thread_local! {
    /// The message of the first panic in this thread, while `listen` is running.
    static HEARD: RefCell<Option<String>> = const { RefCell::new(None) };
    static LISTENS: Cell<bool> = const { Cell::new(false) };
}

/// Calls `run` and catches a panic. The first result is the return value or the message of the panic. The
/// second one is the message and the location of the first panic, even if that was caught inside `run`.
pub(super) fn listen<T>(run: impl FnOnce() -> T) -> (Result<T, String>, Option<String>) {
    static HOOK: Once = Once::new();
    // Panics of other threads, and those of this thread outside of `listen`, are printed as before.
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !record(info) {
                usual(info);
            }
        }));
    });
    let before = LISTENS.replace(true);
    let end = catch_unwind(AssertUnwindSafe(run));
    LISTENS.set(before);
    (end.map_err(|payload| panic_message(&*payload).to_owned()), HEARD.take())
}

/// Takes the message and the location of the first panic since the last call, while [`listen`] is running.
pub(super) fn take() -> Option<String> {
    HEARD.take()
}

/// Stores the message of a panic. Returns whether `listen` is running in this thread.
fn record(info: &PanicHookInfo<'_>) -> bool {
    if !LISTENS.get() {
        return false;
    }
    let place = info.location().map_or(String::new(), |location| format!(", at {location}"));
    let words = format!("{}{place}", panic_message(info.payload()));
    HEARD.with_borrow_mut(|heard| _ = heard.get_or_insert(words));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_is_caught_with_its_message_and_location() {
        let (end, heard) = listen(|| -> u32 { panic!("the {} is empty", "purse") });
        assert_eq!(end, Err("the purse is empty".to_owned()));
        let heard = heard.unwrap_or_default();
        assert!(heard.starts_with("the purse is empty, at ") && heard.contains("panics.rs:"), "{heard}");
    }

    #[test]
    fn panic_caught_by_inner_code_is_still_reported() {
        let (end, heard) = listen(|| catch_unwind(|| panic!("first")).is_err());
        assert_eq!(end, Ok(true));
        assert!(heard.unwrap_or_default().starts_with("first"));
        assert_eq!(listen(|| 7), (Ok(7), None));
    }
}
