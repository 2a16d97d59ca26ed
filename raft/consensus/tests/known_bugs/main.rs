//! Reproduces the known bugs of other Raft implementations, to show that this library does not have them.
//!
//! The name of each test begins with the number of its bug in `docs/known-bugs.md`. The letter stands for the topic:
//! elections (a), replication (b), persistence (c), snapshots (d), membership changes (e), reads (f), leadership
//! transfers (g), flow control (h), clients (i), or several topics (j). Some bugs have unit tests next to the code
//! instead.

#![expect(clippy::unwrap_used, reason = "in a test a broken premise must stop it")]

mod acknowledgements;
mod clients;
mod elections;
mod flow;
mod joining;
mod leases;
mod lost_disks;
mod membership;
mod membership_joint;
mod memory;
mod persistence;
mod pipelined;
mod pre_votes;
mod reads;
mod replication;
mod settled_changes;
mod slow_disks;
mod snapshot_memberships;
mod snapshots;
mod storage;
mod strangers;
mod thrifty;
mod transfers;
mod votes;
