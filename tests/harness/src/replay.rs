//! Reports seed-dependent failures in a single message with the error, its location, and a command to
//! reproduce it.

use std::{
    cell::RefCell,
    env,
    ops::Range,
    panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Once,
};

thread_local! {
    /// The message and the location of the last panic in this thread, while [`or_print_replay`] is running.
    static HEARD: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the number in an environment variable, if it is set.
///
/// # Panics
/// Panics if it is not a number.
#[must_use]
pub fn number_from_environment(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Returns the seeds to try, and prints them. They begin with `QUORATE_SEED`, or with 1, and `QUORATE_SEEDS` is their
/// number. By default, that is one if the first seed is given, and `usual` otherwise.
#[must_use]
pub fn seeds(usual: u64) -> Range<u64> {
    let given = number_from_environment("QUORATE_SEED");
    let count = number_from_environment("QUORATE_SEEDS").unwrap_or(given.map_or(usual, |_| 1));
    let first = given.unwrap_or(1);
    eprintln!("{count} seeds from {first}");
    first..first + count
}

/// Calls `play`. If it panics, the test fails with a single message that contains the panic, its location,
/// and the `command` to reproduce it.
///
/// If a single seed is repeated with `QUORATE_SEED`, the test fails in the usual way, so that `RUST_BACKTRACE` works.
///
/// # Panics
/// Panics if `play` panics.
pub fn or_print_replay<T>(command: impl FnOnce() -> String, play: impl FnOnce() -> T) -> T {
    if env::var_os("QUORATE_SEED").is_some() && env::var_os("QUORATE_SEEDS").is_none() {
        return play();
    }
    listen();
    HEARD.set(Some(String::new()));
    let end = catch_unwind(AssertUnwindSafe(play));
    let heard = HEARD.take().unwrap_or_default();
    end.unwrap_or_else(|failure| {
        eprintln!("{heard}\n  run it again: {}", command());
        resume_unwind(failure)
    })
}

/// Stores the messages of panics instead of printing them, in threads where [`or_print_replay`] is running.
fn listen() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let is_kept = HEARD
                .with_borrow_mut(|heard| heard.as_mut().map(|heard| *heard = info.to_string()).is_some());
            if !is_kept {
                usual(info);
            }
        }));
    });
}
