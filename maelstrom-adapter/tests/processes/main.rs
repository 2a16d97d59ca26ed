//! Tests nodes that run as separate processes.
//!
//! Most of these tests wait for time to pass or for another process. They are in one program, so that they
//! wait at the same time.

#![expect(clippy::unwrap_used, reason = "a test that cannot start a process fails")]

mod counter;
mod lin_kv;
