//! Replicated [Maelstrom](https://github.com/jepsen-io/maelstrom) nodes that expose any [`Replicated`] state
//! machine as a linearizable service.
//!
//! **This is the Maelstrom adapter for the Quorate Raft library.** To replicate your own application's state,
//! start with the `quorate` crate: `cargo doc --open -p quorate`. `RawNode` is in [`quorate_consensus`], and
//! the main loop is in [`quorate_node`].
//!
//! A node written with the [`maelstrom`] library serves requests from its local state. This crate instead
//! applies requests to a state machine that is replicated to all nodes with the Raft consensus protocol. The
//! cluster thus behaves like a single node, and each request is a transaction.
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
//! If your package depends on `serde` directly, omit `crate = …`.
//!
//! # Commands and queries
//! A request that deserializes as [`Replicated::Query`] is a query. It is not written to the log: a majority
//! only confirms that this node's state is up to date. Any other request must deserialize as
//! [`Replicated::Command`], and is applied on all nodes.
//!
//! Both enums may have a variant for the same request type. In the `txn_list_append` example, `Query` accepts
//! only read-only transactions. A state machine without queries uses `type Query = ()` and
//! `type Answer = Result`.
//!
//! # What clients can rely on
//! Errors from `apply` and `query` are returned to the client unchanged. The node itself generates the
//! following errors:
//!
//! | cause | response |
//! |---|---|
//! | unknown request type | error 10 |
//! | the request definitely had no effect: there is no leader, the cluster is overloaded, or a new leader dropped it | error 11 |
//! | fields are missing or invalid, or the request exceeds a [limit](#limits) | error 12 |
//! | the outcome is unknown: the leader failed, or the node stopped | error 13 |
//! | a `commit_offsets` request had no effect; with error 11, Maelstrom's `kafka` workload could report a skip | error 13 |
//! | `apply` or `query` panicked; the request had no effect on any node | error 13 |
//! | on `init`: the data directory is in use, is corrupt, or belongs to another cluster | error 13 |
//!
//! A node responds as soon as it knows the outcome. With the default options, a request waits 800 ms for a
//! leader and then fails with error 11. If the cluster makes no progress for four seconds, a read fails with
//! error 11, and a command already in the log with error 13. The client may have timed out by then: `lin-kv`
//! clients wait one second or ten times the latency, whichever is longer, and all others wait five seconds.
//! A response that takes longer than [`NodeOptions::client_timeout_ms`] is dropped.
//!
//! # Limits
//! A request's body may have up to 16 MiB, 100,000 JSON objects, and 1,048,576 JSON values of any kind. A
//! command may be nested 100 levels deep, and a query 127, counting the body as the first level. The limits do
//! not apply to responses, or to commands that are already in the log. A line over 64 MiB is logged and skipped.
//!
//! An integer of more than 64 bits is rejected if the request's type would round it, as `serde_json::Value` does.
//!
//! # Supported types
//! Requests and snapshots are [encoded](quorate_typed#which-types) with field and variant names, so all
//! serde attributes, `serde_json::Value`, and maps with arbitrary keys are supported. A node can read
//! requests persisted by an earlier version of the application, provided that new fields have
//! `#[serde(default)]` and no field or variant was removed. If a leader running a newer version accepts a
//! request that this version does not recognize, the node stops. It resumes once it is upgraded.
//!
//! `apply` must be deterministic, so do not rely on clocks, random numbers or `HashMap` iteration order.

mod cluster;
mod data_dir;
mod log_names;
#[cfg(feature = "lose-unsynced")]
mod lossy_file_system;
mod options;
mod relay;
mod request;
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
pub use quorate_typed::Replicated;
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

/// Runs a replicated node until stdin closes. Call this from `main`.
///
/// Parses [`NodeOptions`] from the command line; `--help` lists them. The initial `state` must be equal on
/// all nodes. A node records it in a snapshot before its first command, and ignores `state` once it has a snapshot.
///
/// # Errors
/// Fails if the options are inconsistent, on an I/O error on stdin or stdout, or if the node hits a fatal
/// error.
pub fn run<S, A, B>(state: S) -> Result
where
    S: Replicated<Reply = Result<A>, Answer = Result<B>>,
    A: Serialize + Send,
    B: Serialize,
{
    run_on(state, CommandLine::parse().options, io::stdin(), io::stdout())
}

/// Like [`run`], but with explicit options and streams. Useful for tests and for programs with their own
/// command line.
///
/// # Errors
/// Fails if the options are inconsistent, on an I/O error on either stream, or if the node hits a fatal
/// error.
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
