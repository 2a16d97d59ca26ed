//! Workloads and tools for benchmarking the core, shared with the comparisons in `benches/peers`.

pub mod callgrind;
pub mod groups;
pub mod lockstep;

/// Any error. All errors abort the benchmark.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
