//! Tests whole nodes and servers through the public API.
//!
//! They are a single program, so that the generic code of the library is compiled only once for them.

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
