//! Every format that was ever written can still be read.
//!
//! `files/` holds the golden files of each release. The tests read all of them, and check that
//! the current encoding matches the latest. `tests/README.md` explains how to add a version. Formats
//! private to the server are tested in `raft/server/src/server/format_tests.rs` and the modules that use it.

#![expect(clippy::unwrap_used, clippy::panic, reason = "a test that cannot go on has failed")]

mod counter;
mod directories;
mod events;
mod files;
mod incarnations;
mod log;
mod messages;
mod samples;
mod typed;
