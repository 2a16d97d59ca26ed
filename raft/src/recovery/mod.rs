//! Recovers a cluster after a majority of its servers has lost its data, or after damage that they cannot repair.
//!
//! A cluster needs a majority of its voters to elect a leader. If a majority has lost its data for good, the surviving
//! servers can never elect one again, even if one of them has all the data. In this case, a new cluster is created from
//! the data of the survivors. It starts with one server, and the others join it with empty directories.
//!
//! ```no_run
//! use quorate::recovery::{Plan, inspect};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // All servers are stopped. These directories are left of five, and were copied to this machine.
//! let plan = Plan::of(vec![inspect("data/2")?, inspect("data/5")?])?;
//! println!("{plan}"); // how far each group can be read, and what is lost
//! // If the plan has a loss, this fails unless `accept_loss` was called.
//! plan.execute("data/new", |done, of| eprintln!("{done} of {of} groups"))?;
//! # Ok(())
//! # }
//! ```
//!
//! After that, start a server with the directory `data/new`, and the others with [`join`](crate::ServerBuilder::join).
//! [The guide's page on recovery](crate::guide::recovery) explains each step, with the command `quorate recover`.
//!
//! # Which data is used
//! Each group has its own log, and these steps are taken for each:
//!
//! 1. The most up-to-date log is chosen, as in an election (§5.4.1). Damaged entries count, because their indexes and
//!    terms are known. It must have the latest entry that **any** survivor knows to be committed.
//! 2. Its holes are filled from the other survivors, with entries and snapshots that are proved to belong to it.
//! 3. It ends before the first hole that cannot be filled. The rest is lost, which needs [the operator's
//!    consent](Plan::accept_loss).
//!
//! Entries that only the lost servers had are lost too, and nobody can know whether there were any.
//! `docs/recovery.md` contains the proof, and describes what recovery cannot guarantee.

mod error;
mod execute;
mod inspect;
mod merge;
mod plan;
mod table;
#[cfg(test)]
mod tests;

pub use self::{
    error::RecoveryError,
    inspect::{DataDirReport, GroupDataReport, inspect},
    plan::{Choice, LostGroup, Plan},
};
