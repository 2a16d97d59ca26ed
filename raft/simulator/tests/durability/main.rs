//! Tests the log on disk with every fault that a disk can have.
//!
//! A seed creates a workload: entries of many sizes, replaced ends of the log, votes, snapshots that are
//! taken and installed, compactions, graceful shutdowns and killed processes. The segments are so small that
//! they are often full. A model keeps what was acknowledged. Then the workload is repeated many times on a
//! simulated disk, and each time another operation crashes or fails. Afterwards, the log must contain
//! everything that was acknowledged, and may also contain some of the later changes, in order. An error is
//! only allowed if bits were flipped. Each time, the log must also continue to work.
//!
//! `groups.rs` does the same with a log that several groups share. The tests that use `whole_node.rs` repeat
//! bugs of other implementations with a real node.
//!
//! By default, only a fifth of the operations is tried. `QUORATE_OPERATION=all` tries all of them, and
//! `QUORATE_SEEDS` sets the number of seeds. To repeat a failure, set `QUORATE_SEED` and `QUORATE_OPERATION`.
//! With `QUORATE_TRACE`, every action is printed, with the number of disk operations before it.

#![expect(
    clippy::panic,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test should fail at once if an assumption is wrong"
)]
#![expect(clippy::print_stdout, reason = "what was tried, and what came of it")]

mod corruption;
mod crashes;
mod failed_writes;
mod failures;
mod full_cluster;
mod groups;
mod log_files;
mod model;
mod node;
mod recycled_segments;
mod returning_members;
mod server;
mod snapshot_install;
mod sweep;
mod whole_node;
mod workload;
