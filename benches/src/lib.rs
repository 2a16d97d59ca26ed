//! The code that the benchmarks of the runtime measure, and the tools for it. The comparison in `peers` uses it too.

pub mod disk;

pub use quorate_core_benches::Failure;
pub use quorate_node_benches::{in_process, load};

/// Tests the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
