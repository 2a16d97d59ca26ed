//! End-to-end tests that drive a node through its input and output, as Maelstrom does. The tests act as the
//! clients, peers and services.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test should fail immediately if an assumption is wrong"
)]

mod harness;
mod init;
mod limits;
mod requests;
mod rpc;
mod services;
