//! A single-threaded harness for mixed clusters of Quorate and raft-rs nodes. It uses no clock.
//!
//! Each message is encoded by the sender's library and decoded by the receiver's. Tests access both kinds of
//! nodes through the [`Node`] trait. Applied entries are recorded as library-independent strings
//! ([`Machine`]).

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
