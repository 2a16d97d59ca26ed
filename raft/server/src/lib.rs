//! Replicates your application's state across machines with the Raft consensus algorithm. Quorate uses
//! threads and needs no async runtime.
//!
//! You define a state type and the commands that change it. The library does the rest:
//!
//! ```no_run
//! use quorate::{Replicated, Server};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl Replicated for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, amount: u64) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let server = Server::builder("data").listen("127.0.0.1:7001").start(Counter::default())?;
//!     // Returns once the command is durable on a majority and has been applied.
//!     let starts = server.call(1)?;
//!     println!("This is start number {starts}. Stop the server with Ctrl-C.");
//!     Ok(server.run_until_signal()?)
//! }
//! ```
//!
//! This is a single-server cluster that persists its counter in the `data` directory. To run on three
//! machines, start with empty directories. Give each server its own [`listen`](ServerBuilder::listen)
//! address, and give all of them the same [`secret_file`](ServerBuilder::secret_file) and
//! [`cluster`](ServerBuilder::cluster). If one fails, the other two continue. In `Cargo.toml`:
//!
//! ```toml
//! quorate = { path = "../quorate/raft/server" } # in your clone
//! serde = { version = "1", features = ["derive"] }
//! ```
//!
//! **New here?** Paths that start with `docs` refer to [the documents in this package](https://docs.rs/crate/quorate/latest/source/docs/).
//! `docs/guide/getting_started.md` takes you from an empty directory to a three-machine cluster, and `docs/guide/guarantees.md` lists every
//! guarantee.
//!
//! # Main types
//!
//! - [`Replicated`] is your state machine, with its commands and replies. A state machine backed by a
//!   database implements [`state::OnDiskStateMachine`] instead.
//! - A [`Server`] runs a replica of the state machine and automatically forms a cluster with the other
//!   servers.
//! - A [`Client`] accesses the cluster from another process. It has the same methods for commands and reads.
//!
//! An [`Import`] creates a cluster from existing data. An [`Admin`] reports cluster status and changes membership,
//! and [`recovery`] handles backups. [`metrics`] exports to Prometheus, and [`logging`] configures log output. The
//! `quorate-simulator` crate tests your state machine in complete clusters with simulated time, networks and disks, and
//! `quorate-events` delivers its events to other systems.
//!
//! # Without a server
//!
//! The lower layers are separate crates. If you need only one, depend on it directly to avoid compiling the
//! layers above it.
//!
//! | module | crate | contents |
//! |---|---|---|
//! | [`node`] | `quorate-node`, `quorate-typed` | A threaded main loop for any state machine, storage and [`transport`] (`docs/guide/nodes.md`) |
//! | [`tcp`] | `quorate-tcp` | The TCP transport, authenticated with secrets or certificates |
//! | [`log`] | `quorate-log` | A durable log for any number of groups |
//! | [`consensus`] | `quorate-consensus` | Raft without I/O, threads or clocks, for your own loop (`docs/guide/raw_node.md`). Its crate documentation explains Raft |
//!
//! # Features
//!
//! | feature | what it adds |
//! |---|---|
//! | `dashboard` | A server can serve a web dashboard with the cluster status (`docs/guide/operations.md`) |
//! | `ring` (default) | Connections with a shared secret are encrypted with `ring`, which is faster but contains C and assembly |
//! | `test-cluster` | `TestCluster` runs real servers in one process, for integration tests (`docs/guide/testing.md`) |
//! | `tls` | Servers and clients can use certificates instead of a secret |
//! | `tracing` | Log messages can be forwarded to `tracing`, and through it to `log` |

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod admin;
mod backup;
pub mod client;
mod cluster;
mod connection;
#[cfg(feature = "dashboard")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "its HTTP port is not simulated")]
mod dashboard;
mod data_dir;
mod error;
mod group_api;
#[doc(hidden)]
pub mod internals;
mod metadata;
mod protocol;
pub mod recovery;
mod replica;
mod rpc;
pub mod server;
mod services;
mod sessions;
pub mod state;
mod status;
mod task;

use quorate_env::{self as env, group, health, util};
#[doc(inline)]
pub use {quorate_consensus as consensus, quorate_log as log, quorate_tcp as tcp};

/// The `quorate-node` and `quorate-typed` crates, which run a server's replicas.
pub mod node {
    #[doc(inline)]
    pub use quorate_node::*;
    #[doc(inline)]
    pub use quorate_typed::{self as typed, Replicated};
}

#[cfg(feature = "test-cluster")]
pub use self::server::TestCluster;
pub use self::{
    admin::Admin,
    client::{CallError, Change, Client, Feed, FeedError, Group, LocalGroup, Pending},
    consensus::{LogIndex, NodeId},
    group_api::GroupApi,
    node::{
        Consistency, GroupId, Replicated,
        leadership::{FencingToken, LeadershipChange, LeadershipGuard},
        logging, metrics, transport,
    },
    server::{Import, Server, ServerBuilder},
};
