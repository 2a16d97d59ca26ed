//! The workload that measures the core, and the tools for it. The comparison in `peers` uses it too.

pub mod callgrind;
pub mod groups;
pub mod lockstep;

/// Any error. An error is always a mistake, and ends the program with its message.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
