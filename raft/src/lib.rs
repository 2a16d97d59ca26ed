//! Replicates the state of your program to several machines with the Raft consensus algorithm. It uses threads, and
//! needs no async runtime.
//!
//! You write a type for the state, and the commands that change it. The library does the rest:
//!
//! ```no_run
//! use std::collections::VecDeque;
//!
//! use quorate::{Replicated, Server};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Queue(VecDeque<String>);
//!
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Add(String),
//!     Take,
//! }
//!
//! impl Replicated for Queue {
//!     type Command = Command;
//!     type Reply = Option<String>;
//!
//!     fn apply(&mut self, command: Command) -> Option<String> {
//!         match command {
//!             Command::Add(job) => {
//!                 self.0.push_back(job);
//!                 None
//!             }
//!             Command::Take => self.0.pop_front(),
//!         }
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     // The same lines on all three machines, except for the address in `listen`.
//!     let server = Server::open("data")
//!         .listen("10.0.0.1:7000")
//!         .secret_file("cluster.secret")?
//!         .cluster(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"])
//!         .start(Queue::default())?;
//!
//!     // Takes effect exactly once, whichever server leads.
//!     server.call(Command::Add("paint the fence".into()))?;
//!     // Sees the effect of every command that was answered before, on any server.
//!     println!("{:?}", server.read(|queue| queue.0.clone())?);
//!
//!     // At SIGTERM or Ctrl-C, the server hands over its leadership and stops.
//!     Ok(server.run_until_signal()?)
//! }
//! ```
//!
//! Each machine adds a job. So the first one prints `["paint the fence"]`, and the last one prints it three times. If
//! one machine fails, the other two continue. In `Cargo.toml`:
//!
//! ```toml
//! quorate = { path = "../quorate/raft" } # in your clone; there is no release yet
//! serde = { version = "1", features = ["derive"] }
//! ```
//!
//! **New here? [Get started](guide::getting_started)**: it leads from an empty folder to three machines. The [guide]
//! also lists [every guarantee](guide::guarantees), and explains the rules for state machines, what errors mean, how to
//! operate servers, and how to migrate from raft-rs. It has a [list of questions](guide::faq).
//!
//! # Layers
//!
//! Most programs need only [`Server`] and [`Client`]. They are built from layers, and each layer can be
//! used without the ones above it:
//!
//! | module | contents |
//! |---|---|
//! | [`server`], [`client`] | Servers that form a cluster by themselves, and the handles through which programs use it |
//! | [`admin`], [`recovery`] | The status of a cluster and the operations on it; backups, and what to do when a majority is lost |
//! | [`typed`] | States that are made of serde types |
//! | [`runtime`] | A [`Node`] drives the core with threads. Its [`Handle`] takes commands and queries, changes the membership, and says who [leads](runtime::leadership) |
//! | [`storage`] | The log: in files ([`DiskStorage`], and [`DiskLog`] for many groups), or in memory ([`MemStorage`]) |
//! | [`transport`], [`wire`] | The network: over TCP ([`TcpTransport`]), or within a process ([`MemNetwork`]); messages in the format of raft-rs and etcd |
//! | [`consensus`] | The core: Raft without I/O, threads or clocks ([`RawNode`]). Its first page explains Raft. It is a separate crate, `quorate-consensus` |
//!
//! [`metrics`] are for Prometheus, and [`logging`] says where log messages go. The crate `quorate-simulator` tests your
//! state machine in whole clusters with simulated time, networks and disks.
//!
//! # Features
//!
//! | feature | what it adds |
//! |---|---|
//! | `dashboard` | A server can serve a [dashboard](guide::operations#the-dashboard), a web page that shows the cluster |
//! | `tls` | Servers and clients can use certificates instead of a secret |
//! | `tracing` | Log messages can go to the crate `tracing`, and through it to `log` |

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub(crate) mod util;

#[cfg(not(unix))]
compile_error!("quorate runs on Unix systems only. Its core, the crate quorate-consensus, runs anywhere.");

pub mod admin;
mod backup;
pub mod client;
mod cluster;
#[cfg(feature = "dashboard")]
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "its HTTP port is not simulated")]
mod dashboard;
mod data_dir;
mod env;
mod error;
mod group;
mod health;
mod metadata;
mod overrides;
mod protocol;
mod repair;
mod replica;
mod rpc;
mod task;
// The guide has no code. It is compiled for the documentation, and to test its examples.
#[cfg(any(doc, doctest))]
pub mod guide;
#[doc(hidden)]
pub mod internals;
pub mod logging;
pub mod metrics;
pub mod recovery;
pub mod runtime;
pub mod server;
mod sessions;
mod state_machine;
pub mod storage;
pub mod transport;
pub mod typed;

// The items of the core are documented as part of this crate, so the module itself gets no second copy.
pub use admin::Admin;
pub use client::{Client, Group, Pending};
pub use group::GroupId;
#[doc(no_inline)]
pub use quorate_consensus as consensus;
#[doc(inline)]
pub use quorate_consensus::*;
pub use runtime::{
    Consistency, Handle, Node, Options, Outcome, Ticket,
    leadership::{FencingToken, LeadershipChange, LeadershipGuard},
};
pub use server::{Server, ServerBuilder};
pub use state_machine::{Commit, RestoreError, SessionUsage, StateError, StateMachine, UnknownCommand};
pub use storage::{DiskLog, DiskOptions, DiskStorage};
pub use transport::{
    Inbox, MemNetwork, Transport,
    tcp::{TcpOptions, TcpTransport},
};
pub use typed::Replicated;

/// Compiles the program in the README as a test.
#[cfg(doctest)]
// The README is in another place in the published package, and Cargo knows where.
#[doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
struct Readme;
