//! Workloads and helpers for the runtime benchmarks. Also used by the comparisons in `peers`.

pub mod disk;

pub use quorate_core_benches::Failure;
pub use quorate_node_benches::{in_process, load};

/// Tests the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
