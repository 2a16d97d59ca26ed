//! The code that the benchmarks of the runtime measure, and the tools for it. The comparison in `peers` uses it too.

mod counter;
pub mod disk;
pub mod in_process;
pub mod load;

pub use quorate_core_benches::Failure;
