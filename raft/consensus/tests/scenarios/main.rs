//! The core's main test suite: hand-written scenarios, with one module per feature.
//!
//! Many scenarios reproduce a known bug of a Raft implementation. Each such bug has an ID, such as C3, whose number
//! only counts the bugs of one topic. The letter indicates the topic: elections (A), replication (B),
//! persistence (C), snapshots (D), membership changes (E), reads (F), leadership transfers (G), flow control
//! (H), clients and the driver (I), miscellaneous later reports (J), servers in production (K), health checks
//! (L), or sessions, logs and files (M).
//!
//! A bug's tests mention its ID in their doc comments, so `git grep -w C3` finds them all. Some are in other
//! packages, and those that use TLS need `--all-features`. One test's comment, which starts with the ID and a
//! colon, describes the bug and links to its reports or fixes. A bug without such a test is described in a
//! module comment.
//!
//! Some bugs have no link. E20 and F8 come from the test suites of etcd's raft and raft-rs, and I4 from a
//! raft-rs example. We found the rest ourselves and know of no public source for them. The unlinked K and M
//! bugs also occurred in this library before its first release.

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
