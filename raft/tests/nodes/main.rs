//! Tests whole nodes and servers with their threads, through the public API.
//!
//! Most of these tests wait for elections, or for time to pass. They are a single program, so that they can wait at the
//! same time, and so that the generic code of the runtime is compiled only once for them. They start in the order of
//! their names, so those that wait for long should not be among the last.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on has failed"
)]

#[cfg(feature = "dashboard")]
mod dashboard;
mod executor;
mod failures;
mod log;
mod metrics;
mod program_versions;
mod raw_node;
#[cfg(feature = "tls-tests")]
mod roles;
mod runtime;
mod server;
mod tcp;
mod typed;
mod wait;
