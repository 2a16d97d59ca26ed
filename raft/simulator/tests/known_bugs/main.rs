//! Bugs of other implementations of Raft, repeated with whole nodes: with the runtime, the log on disk and a state machine.
//!
//! Bugs that only concern the core are in its own suite with the same name. That suite also explains the names of the
//! tests.

#![expect(clippy::unwrap_used, reason = "a test should fail at once if an assumption is wrong")]

mod failed_writes;
mod log_files;
mod returning_members;
mod snapshot_install;
mod whole_node;
