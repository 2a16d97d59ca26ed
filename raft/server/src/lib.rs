//! Replicates the state of your program to several machines with the Raft consensus algorithm. It uses
//! threads, and needs no async runtime.
//!
//! You write a type for the state, and the commands that change it. The library does the rest:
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
//!     // This returns when the command is on the disks of a majority, and was applied.
//!     let starts = server.call(1)?;
//!     println!("This is start number {starts}. Stop the server with Ctrl-C.");
//!     Ok(server.run_until_signal()?)
//! }
//! ```
//!
//! This is a cluster of one server, whose counter survives in the folder `data`. For three machines, begin
//! with empty folders. Give each its own address in [`listen`](ServerBuilder::listen), and all the same
//! [`secret_file`](ServerBuilder::secret_file) and [`cluster`](ServerBuilder::cluster). If one of them fails,
//! the other two continue. In `Cargo.toml`:
//!
//! ```toml
//! quorate = { path = "../quorate/raft/server" } # in your clone; there is no release yet
//! serde = { version = "1", features = ["derive"] }
//! ```
//!
//! **New here?** The guide is in the folder `docs/guide` of the repository. `docs/guide/getting_started.md`
//! leads from an empty folder to three machines, and `docs/guide/guarantees.md` lists every guarantee.
//!
//! # The three types of most programs
//!
//! - [`Replicated`] is your state, with its commands and replies. A state in a database implements
//!   [`state::OnDiskStateMachine`] instead.
//! - A [`Server`] stores a replica of that state, and forms a cluster with the others by itself.
//! - A [`Client`] uses the cluster from another program. It has the same methods for commands and reads.
//!
//! An [`Admin`] shows the status of a cluster and changes its members, and [`recovery`] has backups.
//! [`metrics`] are for Prometheus, and [`logging`] says where log messages go. The crate `quorate-simulator`
//! tests your state in whole clusters with simulated time, networks and disks.
//!
//! # Without a server
//!
//! The lower levels are crates of their own. If you need only one of them, depend on it, and you compile
//! nothing above it.
//!
//! | module | crate | contents |
//! |---|---|---|
//! | [`node`] | `quorate-node` | Our main loop, which runs any state machine, storage and [`transport`] with threads: the guide (`docs/guide/nodes.md`) |
//! | [`tcp`] | `quorate-tcp` | The transport over TCP, with its secrets and certificates |
//! | [`log`] | `quorate-log` | A durable log for any number of groups |
//! | [`consensus`] | `quorate-consensus` | Raft without I/O, threads or clocks, for your own loop (`docs/guide/raw_node.md`). Its first page explains Raft |
//!
//! # Features
//!
//! | feature | what it adds |
//! |---|---|
//! | `dashboard` | A server can serve a dashboard (`docs/guide/operations.md`), a web page that shows the cluster |
//! | `test-cluster` | `TestCluster` runs real servers in one process, for integration tests (`docs/guide/testing.md`) |
//! | `tls` | Servers and clients can use certificates instead of a secret |
//! | `tracing` | Log messages can go to the crate `tracing`, and through it to `log` |

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod admin;
mod backup;
pub mod client;
mod cluster;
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
mod repair;
mod replica;
mod rpc;
pub mod server;
mod sessions;
pub mod state;
mod task;

use quorate_env::{self as env, group, health, util};
#[doc(inline)]
pub use {quorate_consensus as consensus, quorate_log as log, quorate_node as node, quorate_tcp as tcp};

#[cfg(feature = "test-cluster")]
pub use self::server::TestCluster;
pub use self::{
    admin::Admin,
    client::{CallError, Client, Group, LocalGroup, Pending},
    consensus::{LogIndex, NodeId},
    group_api::GroupApi,
    node::{
        Consistency, GroupId, Replicated,
        leadership::{FencingToken, LeadershipChange, LeadershipGuard},
        logging, metrics, transport,
    },
    server::{Server, ServerBuilder},
};
