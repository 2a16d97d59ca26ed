//! Backups, and the recovery of a cluster from the directories of its surviving servers. Both lead to a new
//! cluster that continues with the state of the old one. The guide's page on recovery
//! (`docs/guide/recovery.md`) explains each step, with the command `quorate`.
//!
//! # Backups
//! A backup is a tar file with the whole state. `docs/backup-format.md` specifies its format.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate::{Replicated, Server, recovery::Backup};
//!
//! # fn example<R: Replicated>(server: &Server<R>) -> Result<(), Box<dyn std::error::Error>> {
//! // On any server, while the cluster works.
//! server.admin().backup("queue.backup").wait(Duration::from_secs(600))?;
//!
//! // Anywhere. This reads all of the file, and checks it.
//! println!("{}", Backup::open("queue.backup")?.verify()?);
//!
//! // On the first server of a new cluster, before that is started.
//! Backup::open("queue.backup")?.restore("data/1", |_| {})?;
//! # Ok(())
//! # }
//! ```
//!
//! # After a lost majority, or damage that the servers cannot repair
//! A cluster needs a majority of its voters to elect a leader. If a majority has lost its data for good, the
//! surviving servers can never elect one again, even if one of them has all the data. In this case, a new
//! cluster is created from the data of the survivors. It starts with one server, and the others join it with
//! empty directories.
//!
//! ```no_run
//! use quorate::recovery::RecoveryPlan;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // All servers are stopped. These directories are left of five, and were copied to this machine.
//! let plan = RecoveryPlan::of(["data/2", "data/5"])?;
//! println!("{plan}"); // what each directory has, how far each group can be read, and what is lost
//! // If the plan has a loss, this fails unless `accept_loss` was called.
//! plan.execute("data/new", |done, of| eprintln!("{done} of {of} groups"))?;
//! # Ok(())
//! # }
//! ```
//!
//! After that, start a server with the directory `data/new`, and the others with
//! [`join`](crate::ServerBuilder::join).
//!
//! ## Which data is used
//! Each group has its own log, and these steps are taken for each:
//!
//! 1. The most up-to-date log is chosen, as in an election (§5.4.1). Damaged entries count, because their
//!    indexes and terms are known. It must have the latest entry that **any** survivor knows to be committed.
//! 2. Its holes are filled from the other survivors, with entries and snapshots that are proved to belong to
//!    it.
//! 3. It ends before the first hole that cannot be filled. The rest is lost, which needs [the operator's
//!    consent](RecoveryPlan::accept_loss).
//!
//! Entries that only the lost servers had are lost too, and nobody can know whether there were any.
//! `docs/design.md` contains the proof, and describes what recovery cannot guarantee.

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
