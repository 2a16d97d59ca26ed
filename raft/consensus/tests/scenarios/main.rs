//! The core's main test suite: hand-written scenarios, with one module per feature.
//!
//! Many scenarios reproduce a known bug of a Raft implementation. Their comments describe the bug and link to its reports
//! or fixes.

#![expect(clippy::unwrap_used, clippy::panic, reason = "in a test a broken premise must stop it")]

mod clients;
mod drivers;
mod elections;
mod leases;
mod lost_disks;
mod membership;
mod migration;
mod on_demand_snapshots;
mod optional_reports;
mod persistence;
mod pipelined;
mod reads;
mod reordered_forwards;
mod replication;
mod retransmissions;
mod slow_disks;
mod snapshots;
mod storage;
