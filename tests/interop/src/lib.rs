//! Clusters with nodes of this library and of raft-rs, in one thread and without a clock.
//!
//! Every message is encoded by the library of its sender, and decoded by that of its receiver. A test uses both kinds
//! of nodes through the trait [`Node`]. What they apply is recorded as text ([`Machine`]), independently of both
//! libraries.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod change;
mod cluster;
mod disk;
mod import;
mod machine;
mod network;
mod node;
mod ours;
mod program;
mod theirs;

pub use change::Members;
pub use cluster::Cluster;
pub use disk::Disk;
pub use machine::Machine;
pub use network::{Network, Packet};
pub use node::{Kind, Node, Settings, View, mixtures};
pub use program::Program;
