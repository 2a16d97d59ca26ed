//! Kills the servers of a real cluster again and again, and checks that nothing is lost that was acknowledged.
//!
//! The servers are processes that run a [`quorate::Server`] with a disk and TCP on the loopback interface ([`server`]).
//! Each **round** has these steps:
//!
//! 1. Clients write and read registers without pauses (`client`). At least one write must be acknowledged.
//! 2. Meanwhile, servers are paused or killed (`kill -9`) at random times: one, a majority, or all of them, also
//!    immediately after another kill and during their start. The first round always kills all of them (`plan`).
//! 3. At the end all servers are running, and must reach the same state: the same commands in the same order.
//! 4. All answers to clients must be linearizable, and all registers must still have their values (`history`).
//!
//! With `--groups`, the servers run many groups, and the registers are distributed among them. In each round, some of
//! the groups are busy and the others are quiesced. All groups of a server share one log on its disk.
//!
//! `cargo crash-test soak` injects no faults, but looks for leaks: see [`soak`].
//!
//! The operating system keeps what a killed process has written. So the servers use a file system that holds writes
//! back until they are synced. A killed process loses the rest, as in a power failure.
//!
//! The seed determines the faults and their times, but not the reaction of the servers, which run on real time. So two
//! runs with the same seed may have different results.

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

pub use options::{CommandLine, Fault};
pub use run::{Error, Report, run};
