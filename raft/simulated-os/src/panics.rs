//! Catches panics in simulated code, so that they are reported as violations instead of being printed.

use std::{
    cell::{Cell, RefCell},
    panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind},
    sync::Once,
};

use quorate_env::util::panics::panic_message;

thread_local! {
    /// The message of the first panic in this thread, while `listen` is running.
    static HEARD: RefCell<Option<String>> = const { RefCell::new(None) };
    static LISTENS: Cell<bool> = const { Cell::new(false) };
}

/// Calls `run` and catches any panic. Returns a pair: the result of `run` (or its panic message), and the
/// message and location of the first panic, even if `run` caught that panic itself.
pub fn listen<T>(run: impl FnOnce() -> T) -> (Result<T, String>, Option<String>) {
    static HOOK: Once = Once::new();
    // The hook is process-wide, so it forwards panics outside of `listen` to the previous hook.
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !record(info) {
                usual(info);
            }
        }));
    });
    let was_listening = LISTENS.replace(true);
    let result = catch_unwind(AssertUnwindSafe(run));
    LISTENS.set(was_listening);
    let result = result.map_err(|payload| panic_message(&*payload).to_owned());
    (result, HEARD.take())
}

/// Takes the message and location of the first panic that [`listen`] has recorded since the last call.
pub fn take() -> Option<String> {
    HEARD.take()
}

/// Stores the message of a panic. Returns whether `listen` is running in this thread.
fn record(info: &PanicHookInfo<'_>) -> bool {
    if !LISTENS.get() {
        return false;
    }
    let place = info.location().map_or(String::new(), |location| format!(", at {location}"));
    let message = format!("{}{place}", panic_message(info.payload()));
    HEARD.with_borrow_mut(|heard| {
        if heard.is_none() {
            *heard = Some(message);
        }
    });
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
