//! A Maelstrom-compatible test harness. It runs node processes under client load, injects faults and checks
//! the results.
//!
//! Nodes are processes that exchange newline-delimited JSON over stdin and stdout (Maelstrom,
//! doc/protocol.md). The workbench simulates the network, clients and services. It supports the workloads and
//! options of `maelstrom test`.
//!
//! A run's seed determines its operations and faults. Process timing depends on the machine, however, so runs
//! are not exactly reproducible.
//!
//! The modules, in the order a run uses them:
//!
//! - [`options`], `runner`: the command line, and the loop over tests.
//! - `cluster`: node binaries, processes, names, initialization and restarts.
//! - `network`: the wire format, the simulated network and the message journal.
//! - `run`: message routing and scheduling.
//! - `nemesis`: fault generation. `services`: the services available to nodes.
//! - [`workload`], `clients`: request generation.
//! - [`history`]: the recorded operations. `checker`: correctness checks.
//! - `report`: statistics, console output, result files and the replay command.
//!
//! Clients do not have their own threads. A single thread routes all messages, and each node has three I/O
//! threads, so a node that stops reading cannot block the others.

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

/// Runs the command-line interface. The exit code is 0 if the verdict is valid, 1 if it is invalid, and 2 if
/// the test could not be run.
pub fn main() -> ExitCode {
    match CommandLine::parse().command {
        #[cfg(target_os = "linux")]
        Command::RunNode { command } => {
            let error = cluster::process::become_node(&command);
            report::console::notice(&format!("cannot run {}: {error}", command.join(" ")));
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
