//! Quorate and raft-rs clusters, driven by `lockstep`.

mod raft_rs;

use std::time::Duration;

use clap::ValueEnum;
use quorate_core_benches::{
    groups::Groups,
    lockstep::{self, Case},
};

use crate::Failure;

/// The library under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Library {
    /// Quorate.
    Quorate,
    /// The `raft` crate, version 0.7.
    RaftRs,
}

/// Nodes of one library, with an elected leader in each group.
pub struct Cluster(Kind);

enum Kind {
    Quorate(Groups<lockstep::Cluster>),
    RaftRs(Groups<raft_rs::Cluster>),
}

impl Cluster {
    /// Starts the nodes for `case`, elects a leader in each group, and fills the logs.
    ///
    /// # Errors
    /// Fails if the election or the initial replication fails.
    pub fn new(library: Library, case: Case) -> Result<Self, Failure> {
        Ok(Self(match library {
            Library::Quorate => {
                let mut cluster = Groups::new(case.groups, || lockstep::Cluster::new(case))?;
                case.prepare(&mut cluster)?;
                Kind::Quorate(cluster)
            }
            Library::RaftRs => {
                let mut cluster = Groups::new(case.groups, || raft_rs::Cluster::new(case))?;
                case.prepare(&mut cluster)?;
                Kind::RaftRs(cluster)
            }
        }))
    }

    /// Commits `batches` batches and returns the elapsed time.
    ///
    /// # Errors
    /// Fails if the library returns an error, or loses or duplicates entries.
    pub fn time(&mut self, case: Case, batches: usize) -> Result<Duration, Failure> {
        match &mut self.0 {
            Kind::Quorate(cluster) => case.time(cluster, batches),
            Kind::RaftRs(cluster) => case.time(cluster, batches),
        }
    }
}
