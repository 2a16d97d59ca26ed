//! Measures the heap usage of simulated processes. This needs a global allocator, which a library must not
//! impose on its users, so nothing is measured without the `command` feature.

/// Runs `body` and returns the resulting heap growth in bytes.
pub(super) fn growth(body: impl FnOnce()) -> i64 {
    #[cfg(feature = "command")]
    return allocation_counter::measure(body).bytes_current;
    #[cfg(not(feature = "command"))]
    {
        body();
        0
    }
}

/// Runs `body` without charging its allocations to the running process. `body` must not block.
pub(crate) fn uncounted<T>(body: impl FnOnce() -> T) -> T {
    #[cfg(feature = "command")]
    {
        let mut result = None;
        allocation_counter::opt_out(|| result = Some(body()));
        #[expect(clippy::expect_used, reason = "`opt_out` calls its argument")]
        result.expect("the body has run")
    }
    #[cfg(not(feature = "command"))]
    body()
}
