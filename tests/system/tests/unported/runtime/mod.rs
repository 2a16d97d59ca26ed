//! The runtime as its users meet it: nodes with threads, on a network in memory.
//!
//! Nothing here says how long anything takes; each test waits for what must come in the end, and gives up
//! only after [`PATIENCE`](cluster::PATIENCE).

mod administration;
mod cluster;
mod empty_storage;
mod errors;
mod host;
mod isolation;
mod leadership;
mod pipeline;
mod proposals;
mod queries;
mod shutdown;
mod snapshots;
mod tickets;
mod wakeups;
