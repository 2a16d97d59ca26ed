//! Reproduces the known bugs of other Raft implementations, to show that this library does not have them.
//!
//! The name of each test begins with the number of its bug in `docs/known-bugs.md`. The letter stands for the topic:
//! elections (a), replication (b), persistence (c), snapshots (d), membership changes (e), reads (f), leadership
//! transfers (g), flow control (h), clients (i), or several topics (j). Some bugs have unit tests next to the code
//! instead.

#![expect(clippy::unwrap_used, clippy::panic, reason = "in a test a broken premise must stop it")]

mod clients;
mod drivers;
mod elections;
mod leases;
mod lost_disks;
mod membership;
mod persistence;
mod pipelined;
mod reads;
mod replication;
mod slow_disks;
mod snapshots;
mod storage;
