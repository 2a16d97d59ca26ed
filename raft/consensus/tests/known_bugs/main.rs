//! Reproduces the known bugs of other Raft implementations, to show that this library does not have them.
//!
//! Each bug has an id, such as C3. The letter stands for the topic: elections (A), replication (B),
//! persistence (C), snapshots (D), membership changes (E), reads (F), leadership transfers (G), flow control
//! (H), clients and the driver (I), later reports of all kinds (J), servers in production (K), health checks
//! (L), or sessions, logs and files (M).
//!
//! The names of a bug's tests begin with its id, so `cargo test --workspace c3_` runs them all. Some are in
//! other packages, and those with TLS need `--all-features`. The comment of one test describes the bug and
//! links to its reports or fixes: `git grep C3:` finds it. A bug without such a test is described in the
//! comment of a module.
//!
//! Some bugs have no link. E20 and F8 come from the test suites of etcd's raft and raft-rs, and I4 from an
//! example program of raft-rs. The others come from our own work, and we know of no public source for them.
//! Those of K and M were also found in this library, before its first release.

#![expect(clippy::unwrap_used, clippy::panic, reason = "in a test a broken premise must stop it")]

mod clients;
mod drivers;
mod elections;
mod leases;
mod lost_disks;
mod membership;
mod migration;
mod optional_reports;
mod persistence;
mod pipelined;
mod reads;
mod reordered_forwards;
mod replication;
mod slow_disks;
mod snapshots;
mod storage;
