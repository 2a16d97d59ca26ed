//! Recovers a cluster after a majority of its servers has lost its data.
//!
//! A cluster needs a majority of its voters to elect a leader. If a majority has lost its data for good, the surviving
//! servers can never elect one again, even if one of them has all the data. In this case, a new cluster is created from
//! the data of the survivors. It starts with one server, and the others join it with empty directories.
//!
//! ```no_run
//! use quorate::recovery::{Plan, inspect};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // All servers are stopped. These directories are left of five.
//! let plan = Plan::of(vec![inspect("data/2")?, inspect("data/5")?])?;
//! println!("{plan}"); // from where each group goes on, and what may be lost
//! plan.execute("data/new", |done, of| eprintln!("{done} of {of} groups"))?;
//! # Ok(())
//! # }
//! ```
//!
//! After that, start a server with the directory `data/new`, and the others with [`join`](crate::ServerBuilder::join).
//! [The guide's page on recovery](crate::guide::recovery) explains each step, with the command `quorate recover`.
//!
//! # Which data is used
//! For each group, one of the surviving servers is chosen. Servers with damaged data are never chosen.
//!
//! 1. The server must have the latest entry that **any** survivor knows to be committed.
//! 2. Of these, the server whose last entry has the highest term and index is chosen, as in an election (§5.4.1).
//!
//! So no committed entry is lost that any survivor has. Entries that only the lost servers had are lost.
//! `docs/recovery.md` contains the proof, and describes what recovery cannot guarantee.

mod error;
mod execute;
mod inspect;
mod plan;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use self::inspect::inspect_in;
pub use self::{
    error::RecoveryError,
    inspect::{DataDirReport, GroupDataReport, Run, inspect},
    plan::{Choice, LostGroup, Plan},
};
