//! Tests whole nodes and servers through the public API.
//!
//! All tests share one binary, so that the library's generic code is compiled only once.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test should fail at once if an assumption is wrong, and show it"
)]

mod real;
#[cfg(feature = "simulated")]
mod simulated;
#[cfg_attr(not(feature = "simulated"), allow(unused, reason = "most helpers are for the simulated tests"))]
mod support;
