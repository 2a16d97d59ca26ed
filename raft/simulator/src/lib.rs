//! A deterministic simulator: it runs whole clusters in one thread, with faults that depend only on a seed.
//!
//! Use it in the tests of what you build on Quorate. It is not needed in production:
//!
//! ```toml
//! [dev-dependencies]
//! quorate-simulator = { path = "../quorate/raft/simulator" } # in your clone
//! ```
//!
//! The simulator runs real servers and real clients, and simulates time, threads, the network, disks and
//! clocks. To simulate your own state, implement a workload: it defines what clients do, and what must always
//! be true. See [`typed`] for an example.
//!
//! If a guarantee of Raft or of the workload is violated, [`Simulation`] searches for the smallest plan that
//! still causes it, and writes a web page that shows what happened. See `docs/guide/testing.md` for more.
//!
//! - [`plan`] describes as data what happens in a simulation. [`trace`] is a readable record of what has
//!   happened.
//! - [`os`] is a simulated operating system, on which real servers and clients run from a seed.
//! - The crate `linearizability` checks histories, also those of your own tests.
//! - [`disk`] is the in-memory file system of the simulated machines. It loses unsynced data, tears writes
//!   and returns errors when a test tells it to. You can also use it alone, for any code that uses
//!   [`FileSystem`](quorate::log::FileSystem).
//!
//! A simulation does not read the clock, runs on one thread, and takes all randomness from the seed. So the
//! same calls with the same seed cause the same faults. There is one exception: the time for making a failed
//! plan smaller is limited by a clock.

mod checker;
mod counts;
pub mod disk;
mod failure;
mod faults;
pub mod os;
mod panics;
mod parallel;
pub mod plan;
mod random;
mod servers;
mod shrink;
mod simulation;
mod summary;
pub mod trace;
pub mod typed;
mod violation;

pub use counts::{Count, Counts};
pub use failure::Failure;
pub use faults::Faults;
pub use random::Random;
pub use simulation::{Report, Simulation, run};
pub use summary::CheckSummary;
pub use typed::Leadership;
pub use violation::Violation;
