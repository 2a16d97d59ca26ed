//! Helpers for the tests in `tests/node` and `tests/system`. None of them needs a server.
//!
//! Tests start with [`simulate`] to run in simulated time. Most other helpers also work in real time.

#![allow(
    missing_docs,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "this is test code"
)]

pub mod endpoints;
pub mod files;
pub mod log;
pub mod nodes;
mod real;
mod simulation;
mod wait;
mod words;

pub use self::{endpoints::secret, log::Log, real::*, simulation::*, wait::*, words::*};
