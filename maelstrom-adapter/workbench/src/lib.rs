//! The workbench: it runs node processes like Maelstrom does, with clients and faults, and checks the
//! results.
//!
//! Nodes are processes that exchange lines of JSON over stdin and stdout (Maelstrom, doc/protocol.md). The
//! workbench simulates the network, the clients and the services, and causes the faults. It supports the
//! workloads and the options of `maelstrom test`.
//!
//! A run has a seed. The same seed gives the same operations and the same faults. But the timing of the
//! processes depends on the machine, so a run cannot be repeated exactly.
//!
//! The parts of the program, in the order of a run:
//!
//! - [`options`], `test`, `replay`, `node_binary`: what to run, how often, and how to run it again.
//! - `pipes`, `process`: a node process. `cluster`: all nodes, with their restarts. `names`: the names of the
//!   nodes.
//! - `wire`: the lines that nodes write.
//! - `initialize`, `run`: routes messages and controls the time. `run/lives`: nodes that are killed and
//!   started again.
//! - `network`, `partition`, `nemesis`: the faults. `services`: the services that nodes can use.
//! - [`workload`], `adapter`, `clients`: the requests.
//! - [`history`], `journal`, `record`, `statistics`: what happened. `checker`, `judge`: whether it was
//!   correct.
//! - `console`, `report`, `timeline`, `diagram`, `store`: the output and the files.
//!
//! Clients have no threads. One thread routes all messages, and each node has three threads for its pipes, so
//! that a node that does not read cannot block the others.

mod checker;
mod clients;
mod cluster;
mod error;
pub mod history;
mod nemesis;
mod network;
pub mod options;
mod platform;
mod report;
mod run;
mod runner;
mod services;
pub mod workload;

use std::process::ExitCode;

use clap::Parser as _;

pub use error::Error;
use options::{Command, CommandLine};

/// Runs the command line. The exit code is 0 if the verdict is valid, 1 if it is invalid, and 2 if there is
/// none.
#[must_use]
pub fn main() -> ExitCode {
    match CommandLine::parse().command {
        #[cfg(target_os = "linux")]
        Command::RunNode { command } => {
            let error = cluster::process::become_node(&command);
            report::console::notice(&format!("running {} failed: {error}", command.join(" ")));
            ExitCode::from(127)
        }
        Command::Test(options) => match runner::run(&options) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::from(1),
            Err(error) => {
                report::console::notice(&format!("error: {error}"));
                ExitCode::from(2)
            }
        },
    }
}
