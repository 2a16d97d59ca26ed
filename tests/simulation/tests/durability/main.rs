//! Tests the on-disk log under every kind of disk fault.
//!
//! Each seed generates a workload: entries of many sizes, log tail overwrites, votes, snapshot creation and
//! installation, compactions, graceful shutdowns and process kills. Segments are small, so they roll over
//! often. A model tracks what was acknowledged. The workload is then replayed many times on a simulated disk,
//! with a crash or error at a different operation each time. Afterward, the log must contain everything that
//! was acknowledged, optionally followed by a prefix of the later changes, and must remain usable. An error
//! is only allowed if bits were flipped.
//!
//! `groups.rs` does the same with a log shared by several groups. The tests that use `whole_node.rs` run a
//! real node through scenarios that exposed bugs in other implementations.
//!
//! By default, only a fifth of the operations are tested. `QUORATE_OPERATION=all` tests all of them, and
//! `QUORATE_SEEDS` sets the number of seeds. To reproduce a failure, set `QUORATE_SEED` and
//! `QUORATE_OPERATION`. `QUORATE_TRACE` prints each action and the number of disk operations before it.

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
