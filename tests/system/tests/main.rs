//! Tests whole servers through the public API.
//!
//! All tests share one binary, so that the library's generic code is compiled only once.

mod real;
#[cfg(feature = "simulated")]
mod simulated;
#[cfg_attr(not(feature = "simulated"), allow(unused, reason = "most helpers are for the simulated tests"))]
mod support;
