//! Tests whole servers in simulated time, through the public API. `cargo test-simulations` runs these tests.
//!
//! They share one binary, so that the library's generic code is compiled only once.

mod simulated;
mod support;
