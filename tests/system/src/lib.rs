//! Repeatedly kills the servers of a real cluster and checks that no acknowledged write is lost.
//!
//! Each server is a process that runs a [`quorate::Server`] with a real disk and loopback TCP ([`server`]).
//! Each **round** has these steps:
//!
//! 1. Clients continuously read and write registers (`client`). At least one write must be acknowledged.
//! 2. Meanwhile, one server, a majority or all servers are paused or killed (`kill -9`) at random times,
//!    including right after another kill and during startup. The first round always kills all servers
//!    (`plan`).
//! 3. Once all servers are running again, they must converge: all apply the same commands in the same order.
//! 4. The client history must be linearizable, and no register may have lost its value (`history`).
//!
//! With `--groups`, the registers are sharded across many groups. In each round, some groups are busy and the
//! rest are quiesced. All groups on a server share one on-disk log.
//!
//! `cargo crash-test soak` injects no faults, but looks for leaks: see [`soak`].
//!
//! The page cache survives a killed process, so the servers use a file system that buffers writes until
//! fsync. Killing a process then loses its unsynced writes, as a power failure would.
//!
//! The seed determines the faults and their timing, but the servers run in real time, so two runs with the
//! same seed may have different results.

mod client;
mod convergence;
#[cfg(doctest)]
mod documents;
mod history;
mod options;
mod plan;
pub mod registers;
mod run;
pub mod server;
pub mod servers;
pub mod soak;

// Only the tests use these crates, but dev-dependencies cannot be optional.
#[cfg(feature = "simulation")]
use quorate_simulator as _;
#[cfg(feature = "tls")]
use rcgen as _;

pub use options::{CommandLine, Fault};
pub use run::{Error, Report, run};
