//! A simulated operating system, on which Quorate runs deterministically. It knows nothing of servers or
//! workloads.
//!
//! Applications use it through `quorate-simulator`, which re-exports these items:
//!
//! - [`os`] has machines, processes, threads, clocks and TCP.
//! - [`disk`] is a file system that can crash, fail and corrupt data. It also works without [`os`].
//! - [`Random`] derives independent streams of random numbers from one seed.

pub mod disk;
pub mod os;
#[doc(hidden)]
pub mod panics;
mod random;

pub use random::Random;
