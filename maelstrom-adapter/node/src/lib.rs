//! A small synchronous library for writing nodes for Jepsen's Maelstrom.
#![doc = include_str!("../README.md")]

mod error;
pub(crate) mod io;
mod json;
mod message;
mod node;
pub mod raw;
mod reply;
mod rpc;
mod run;
mod scheduler;
mod services;
mod sync;
mod timers;
mod workers;

pub use error::{Error, ErrorCode, Result};
pub use node::Node;
pub use rpc::Ticket;
pub use run::{run, run_on};
pub use services::KeyValueStore;

/// What the adapter and the workbench share with this crate. May change in any release.
#[doc(hidden)]
pub mod internals {
    pub use crate::json::{TooComplex, check_complexity, tokens};
}
