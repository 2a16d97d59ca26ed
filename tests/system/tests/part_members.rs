//! Temporary.
#![allow(
    dead_code,
    unused_imports,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "temporary"
)]
mod support;
mod simulated {
    mod members;
}
