//! Replicated [Maelstrom](https://github.com/jepsen-io/maelstrom) nodes: they offer any [`Replicated`] state
//! as a linearizable service.
//!
//! **This is the adapter of the Raft library Quorate.** To replicate the state of your own program, begin with
//! the crate `quorate`: `cargo doc --open -p quorate`. `RawNode` is in [`quorate_consensus`], and the main
//! loop in [`quorate_node`].
//!
//! A node of the library [`maelstrom`] answers each request from its own state. With this crate,
//! requests are applied to a state that is replicated on all nodes, with the consensus protocol Raft. So
//! the nodes behave like a single one, and each request is a transaction.
//!
//! ```no_run
//! use maelstrom_adapter::serde::{Deserialize, Serialize};
//! use maelstrom_adapter::serde_json::{Value, json};
//! use maelstrom_adapter::{Replicated, Result};
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(crate = "maelstrom_adapter::serde", tag = "type", rename_all = "snake_case")]
//! enum Command {
//!     Add { delta: i64 },
//! }
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(crate = "maelstrom_adapter::serde", tag = "type", rename_all = "snake_case")]
//! enum Query {
//!     Read {},
//! }
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! #[serde(crate = "maelstrom_adapter::serde")]
//! struct Counter(i64);
//!
//! impl Replicated for Counter {
//!     type Command = Command;
//!     type Reply = Result<Value>;
//!     type Query = Query;
//!     type Answer = Result<Value>;
//!
//!     fn apply(&mut self, Command::Add { delta }: Command) -> Self::Reply {
//!         self.0 += delta;
//!         Ok(json!({}))
//!     }
//!
//!     fn query(&self, Query::Read {}: Query) -> Self::Answer {
//!         Ok(json!({ "value": self.0 }))
//!     }
//! }
//!
//! fn main() -> Result {
//!     maelstrom_adapter::run(Counter::default())
//! }
//! ```
//!
//! If your package depends on `serde` itself, leave out `crate = …`.
//!
//! # Commands and queries
//! A request that deserializes as [`Replicated::Query`] is a query. It is not written to the log: a majority only
//! confirms that the state of this node is current. Any other request must deserialize as
//! [`Replicated::Command`], and all nodes apply it.
//!
//! Both enums may have a variant for the same request type. In the example `txn_list_append`, `Query` accepts only
//! transactions without writes. A state machine without queries uses `type Query = ()` and `type Answer = Result`.
//!
//! # What clients can rely on
//! An error of `apply` or `query` is passed on to the client unchanged. These errors come from the node itself:
//!
//! | what has happened | answer |
//! |---|---|
//! | the type of the request is unknown | error 10 |
//! | the request certainly has no effect: there is no leader, the cluster is busy, or a new leader has dropped it | error 11 |
//! | fields are missing or invalid, or the request is larger than 16 MiB | error 12 |
//! | the request may have an effect: its leader has failed, or the node has stopped | error 13 |
//! | `apply` or `query` has panicked; the request has no effect on any node | error 13 |
//! | after `init`: the node's directory is in use, is damaged, or belongs to another cluster | error 13 |
//!
//! A node answers as soon as it knows the outcome. With the default options, a request waits 800 ms for a
//! leader, and then gets error 11. If the cluster makes no progress for four seconds, a read gets error 11,
//! and a command in the log gets error 13. The client may have given up by then: those of `lin-kv` wait for
//! one second, or ten times the latency if that is longer, and all others for five seconds.
//!
//! # Supported types
//! Requests and states are [encoded](quorate_node::typed#which-types) with the names of their fields and
//! variants. So you can use all of serde's attributes, `serde_json::Value`, and maps with any keys. If a
//! node's directory has requests from an earlier version of your program, the node can read them if new
//! fields have `#[serde(default)]` and no field or variant was removed. If the leader has a newer version and
//! accepts a request that this version does not know, the node stops. It continues when the newer version is
//! started.
//!
//! `apply` must do the same on all nodes. So do not use clocks, random numbers, or the order of a `HashMap`.

mod cluster;
mod data_dir;
mod log_names;
#[cfg(feature = "lose-unsynced")]
mod lossy_file_system;
mod options;
mod relay;
mod service;
mod state_machine;
mod transport;

use std::io::{self, Read, Write};

use clap::Parser;
use maelstrom::raw;
use quorate_node::logging;
use serde::Serialize;

#[cfg(feature = "lose-unsynced")]
pub use lossy_file_system::LossyFileSystem;
pub use maelstrom::{Error, ErrorCode, Result};
pub use options::{LogLevel, NodeOptions};
pub use quorate_node::Replicated;
pub use serde;
pub use serde_json;
use service::Service;

/// A replicated Maelstrom node, which reads and writes lines of JSON on stdin and stdout.
#[derive(Parser)]
#[command(version)]
struct CommandLine {
    #[command(flatten)]
    options: NodeOptions,
}

/// Runs a node with a replicated state until stdin ends. Call this in `main`.
///
/// The program accepts the options in [`NodeOptions`]; `--help` lists them. `state` must be the same on all
/// nodes.
///
/// # Errors
/// Fails if the options contradict each other, if stdin or stdout fails, or if the node cannot continue.
pub fn run<S, A, B>(state: S) -> Result
where
    S: Replicated<Reply = Result<A>, Answer = Result<B>>,
    A: Serialize + Send,
    B: Serialize,
{
    run_on(state, CommandLine::parse().options, io::stdin(), io::stdout())
}

/// Does the same as [`run`] with any options and any two streams. Use it for programs with their own options,
/// and for tests.
///
/// # Errors
/// Fails if the options contradict each other, if a stream fails, or if the node cannot continue.
pub fn run_on<S, A, B>(
    state: S,
    options: NodeOptions,
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
) -> Result
where
    S: Replicated<Reply = Result<A>, Answer = Result<B>>,
    A: Serialize + Send,
    B: Serialize,
{
    options.validate()?;
    let logger = logging::non_blocking(logging::to_stderr(options.log_level.level()));
    let served = raw::serve(Service::new(state, options, logger), input, output);
    logging::flush();
    served
}
