//! A deterministic simulator that runs whole clusters on one thread, with seeded fault injection.
//!
//! Use it to test applications built on Quorate. It is not needed in production:
//!
//! ```toml
//! [dev-dependencies]
//! quorate-simulator = { path = "../quorate/raft/simulator" } # in your clone
//! ```
//!
//! The simulator runs real servers and clients, and simulates time, threads, the network, disks and clocks.
//! To test your own state machine, implement a workload, which defines the client behavior and the invariants
//! to check. See [`typed`] for an example.
//!
//! If a Raft or workload guarantee is violated, [`Simulation`] shrinks the plan to the smallest one that
//! still fails, and writes an HTML trace. See `docs/guide/testing.md` for details.
//!
//! - [`plan`] describes a simulation as data. [`trace`] is a human-readable record of a run.
//! - [`os`] is a simulated operating system that runs real servers and clients deterministically.
//! - The `linearizability` crate checks histories, including ones recorded by your own tests.
//! - [`disk`] is the simulated machines' in-memory file system. It loses unsynced data, tears writes and
//!   returns errors on demand. It also works standalone, with any code that uses
//!   [`FileSystem`](quorate::log::FileSystem).
//!
//! A simulation never reads a real clock, runs on one thread, and derives all randomness from the seed, so
//! the same calls with the same seed cause the same faults. The only exception is shrinking, whose time limit
//! uses a real clock.
//!
//! Paths that start with `docs` refer to [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

mod checker;
mod counts;
mod failure;
mod faults;
mod parallel;
pub mod plan;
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
use quorate_simulated_os::panics;
#[doc(inline)]
pub use quorate_simulated_os::{Random, disk, os};
pub use simulation::{Report, Simulation, run};
pub use summary::CheckSummary;
pub use typed::Leadership;
pub use violation::Violation;
