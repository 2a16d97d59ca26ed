//! A deterministic simulator: it runs whole clusters in one thread, with faults that depend only on a seed.
//!
//! Use it in the tests of what you build on Quorate. It is not needed in production:
//!
//! ```toml
//! [dev-dependencies]
//! quorate-simulator = "0.1"
//! ```
//!
//! The simulator runs the library's production code, and simulates time, the network, disks and clocks. A state that
//! implements [`Replicated`](quorate::Replicated) runs on real servers with real clients: see [`typed`]. A state machine
//! that works with bytes runs on bare nodes. For that, implement [`Workload`]: it defines what clients do, and what must
//! always be true. In this example, the sum of all numbers that were added must be even:
//!
//! ```
//! # use std::{io::{self, Read}, time::Duration};
//! # use bytes::Bytes;
//! # use quorate::{LogIndex, RestoreError, SnapshotWriter, StateMachine};
//! use quorate_simulator::{Random, Request, Simulation, Workload};
//!
//! # #[derive(Default)]
//! # struct Sum(u64);
//! # impl StateMachine for Sum {
//! #     type Response = u64;
//! #     type Query = ();
//! #     type Answer = u64;
//! #     fn apply(&mut self, _index: LogIndex, command: &Bytes) -> u64 {
//! #         self.0 += u64::from(command[0]);
//! #         self.0
//! #     }
//! #     fn query(&self, (): ()) -> u64 {
//! #         self.0
//! #     }
//! #     fn snapshot(&self) -> SnapshotWriter {
//! #         let sum = self.0;
//! #         Box::new(move |output| write!(output, "{sum}"))
//! #     }
//! #     fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
//! #         self.0 = io::read_to_string(snapshot)?.parse().map_err(RestoreError::new)?;
//! #         Ok(())
//! #     }
//! # }
//! struct Adding;
//!
//! impl Workload for Adding {
//!     type Machine = Sum; // the state machine
//!
//!     fn machine(&self) -> Sum {
//!         Sum::default()
//!     }
//!     fn next(&mut self, _client: usize, _now: Duration, random: &mut Random) -> Request<Sum> {
//!         Request::Command(Bytes::from(vec![2 * random.index(100) as u8]))
//!     }
//!     fn check(&self, Sum(sum): &Sum) -> Result<(), String> {
//!         if sum % 2 == 0 { Ok(()) } else { Err(format!("{sum} is odd")) }
//!     }
//! }
//!
//! let checked = Simulation::check(1..=5, |simulation| simulation.nodes(3), || Adding);
//! println!("{checked}");
//! ```
//!
//! If a guarantee of Raft or of the workload is violated, [`Simulation`] searches for the smallest plan that still
//! causes it, and writes a web page that shows what happened. See `docs/simulation.md` for more.
//!
//! - [`plan`] describes as data what happens in a simulation. [`trace`] is a readable record of what has happened.
//! - [`os`] is a simulated operating system, on which real servers and clients run from a seed.
//! - [`conformance`] checks whether your own storage fulfills its contract.
//! - The crate `linearizability` checks histories, also those of your own tests.
//! - [`disk`] is the in-memory file system of the simulated machines. It loses unsynced data, tears writes and returns
//!   errors when a test tells it to. You can also use it alone, for any code that uses
//!   [`FileSystem`](quorate::storage::FileSystem).
//!
//! The simulator does not read the clock, starts no threads, and takes all randomness from the seed. So the same calls
//! with the same seed cause the same faults. There is one exception: the time for making a failed plan smaller is
//! limited by a clock.

mod checker;
pub mod conformance;
mod counts;
pub mod disk;
mod failure;
mod faults;
mod nodes;
pub mod os;
mod panics;
pub mod plan;
mod random;
mod servers;
mod shrink;
mod simulation;
mod specification;
mod summary;
#[cfg(test)]
mod tests;
mod tla;
pub mod trace;
pub mod typed;
mod violation;
mod workload;
mod world;

pub use counts::{Count, Counts};
pub use failure::Failure;
pub use faults::Faults;
pub use random::Random;
pub use shrink::{Shrunk, shrink};
pub use simulation::{Report, Simulation, run};
pub use summary::CheckSummary;
pub use violation::Violation;
pub use workload::{AnyWorkload, Call, Leadership, Payload, Request, Workload};
