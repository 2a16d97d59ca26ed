//! Backups, and disaster recovery from the directories of surviving servers. Both produce a new cluster that
//! starts from the old cluster's state. The recovery guide (`docs/guide/recovery.md`) walks through each step
//! using the `quorate` command.
//!
//! # Backups
//! A backup is a tar file that contains the cluster's entire state. `docs/backup-format.md` specifies its
//! format.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::{Replicated, Server, recovery::Backup};
//!
//! # fn example<R: Replicated>(server: &Server<R>) -> Result<(), Box<dyn std::error::Error>> {
//! // On any server, while the cluster is running.
//! server.admin().backup("queue.backup").wait(Duration::from_secs(600))?;
//!
//! // On any machine. This reads and verifies the entire file.
//! println!("{}", Backup::open("queue.backup")?.verify()?);
//!
//! // On the first server of a new cluster, before starting it.
//! Backup::open("queue.backup")?.restore("data/1", |_| {})?;
//! # Ok(())
//! # }
//! ```
//!
//! # Recovering from a lost majority or unrepairable corruption
//! A cluster needs a majority of its voters to elect a leader. If a majority permanently loses its data, the
//! surviving servers can never elect one again, even if one of them has all the data. The remedy is to create
//! a new cluster from the survivors' data. It starts with one server, and the others join it with empty
//! directories.
//!
//! ```no_run
//! use quorate::recovery::RecoveryPlan;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // All servers are stopped. Two of the five directories survived and were copied to this machine.
//! let plan = RecoveryPlan::of(["data/2", "data/5"])?;
//! println!("{plan}"); // what each directory has, how far each group can be read, and what is lost
//! // If the plan loses data, this fails unless `accept_loss` was called.
//! plan.execute("data/new", |done, of| eprintln!("{done} of {of} groups"))?;
//! # Ok(())
//! # }
//! ```
//!
//! After that, start a server with the directory `data/new`, and the others with empty directories, all with
//! [`join`](crate::ServerBuilder::join).
//!
//! ## Which data is used
//! Each group has its own log, which is recovered as follows:
//!
//! 1. Choose the most up-to-date log, as in an election (§5.4.1). Corrupt entries count, because their
//!    indexes and terms are known. The log must contain the latest entry that **any** survivor knows to be
//!    committed.
//! 2. Fill holes in the log with entries and snapshots from other survivors that provably belong to it.
//! 3. Truncate the log at the first hole that cannot be filled. The rest is lost, which requires [the
//!    operator's consent](RecoveryPlan::accept_loss).
//!
//! Entries that existed only on the lost servers are lost too, and there is no way to tell whether there were
//! any. `docs/design.md` contains the proof, and describes what recovery cannot guarantee.

mod display;
mod execute;
mod inspect;
mod merge;
mod plan;
#[cfg(test)]
mod tests;

pub use self::{
    inspect::corruption_outside_log,
    plan::{GroupPlan, RecoveryPlan},
};
pub use crate::{
    backup::{Backup, GroupManifest, Manifest},
    data_dir::RecoveryError,
};
