//! Tests whole nodes with lines of input and output, as Maelstrom does. The tests play the clients, the other
//! nodes, and the services.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod harness;
mod init;
mod requests;
mod rpc;
mod services;
