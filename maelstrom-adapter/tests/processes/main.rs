//! Tests nodes that run as separate processes.
//!
//! Most of these tests wait on timers or other processes. They share one test binary so that they run
//! concurrently.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot start a process")]

mod counter;
mod lin_kv;
