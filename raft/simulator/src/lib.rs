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
//! The crate's `README.md` has a map of its source. Paths that start with `docs` refer to
//! [the documents in the `quorate` package](https://docs.rs/crate/quorate/latest/source/docs/).

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "most code handles all other requests, faults and errors in the same way, including future ones"
)]

mod counts;
mod failure;
mod parallel;
pub mod plan;
mod runner;
mod shrink;
mod simulation;
mod summary;
pub mod trace;
pub mod typed;
mod workload;

// The library's own tests build on these modules. They may change in any release.
#[doc(hidden)]
pub mod checker;
#[doc(hidden)]
pub mod checks;
#[doc(hidden)]
pub mod clients;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod commands;
#[doc(hidden)]
pub mod context;
#[doc(hidden)]
pub mod corruption;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod ledger;
#[doc(hidden)]
pub mod operators;
#[doc(hidden)]
pub mod scenarios;
#[doc(hidden)]
pub mod servers;
#[doc(hidden)]
pub mod violation;

use quorate_simulated_os::panics;
#[doc(inline)]
pub use quorate_simulated_os::{Random, disk, os};

pub use self::{
    counts::{Count, Counts},
    failure::Failure,
    plan::Faults,
    simulation::{Simulation, run},
    summary::CheckSummary,
    trace::Report,
    typed::Leadership,
    violation::Violation,
};
