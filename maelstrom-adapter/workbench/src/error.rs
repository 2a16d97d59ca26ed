//! Errors that prevent a test from running. Node failures during a run are reported in the verdict instead.

use std::io;
use std::path::PathBuf;

/// An error that prevents a test from running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An option has an invalid value.
    #[error("{0}")]
    Usage(&'static str),
    /// The binary specified with `--bin` cannot be run.
    #[error("cannot run --bin {}: {source}; specify the path to an executable", path.display())]
    Binary {
        /// The given path.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The node arguments specify a directory that contains data from an earlier run.
    #[error(
        "{flag} {} contains data from an earlier run, so clients would read stale values; replace this \
         argument with the workbench option --data-dir-flag={flag} to give each node a fresh directory",
        path.display()
    )]
    UsedDirectory {
        /// The node's data directory flag.
        flag: String,
        /// The directory.
        path: PathBuf,
    },
    /// This project's own node could not be built.
    #[error("cannot build {node} ({reason}); use --bin FILE to test a prebuilt node")]
    Build {
        /// The name of the node binary.
        node: String,
        /// The reason the build failed.
        reason: String,
    },
    /// A node could not be started.
    #[error("cannot start node {node}: {source}; check that the binary runs on this machine")]
    Start {
        /// The name of the node.
        node: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A node exited before responding to `init`.
    #[error("node {node} exited before responding to init ({status})\n{stderr}")]
    EndedEarly {
        /// The name of the node.
        node: String,
        /// The exit status.
        status: String,
        /// The path of the node's log, and an excerpt of it.
        stderr: String,
    },
    /// A node did not respond to `init` in time.
    #[error("node {node} did not respond to init within {seconds} s (expected init_ok on stdout)\n{stderr}")]
    NoInit {
        /// The name of the node.
        node: String,
        /// The timeout in seconds.
        seconds: u64,
        /// The path of the node's log, and an excerpt of it.
        stderr: String,
    },
    /// A node responded to `init` or the workload's setup request with an error or an invalid reply.
    #[error("{problem}\n{stderr}")]
    InitReply {
        /// What is wrong with the reply.
        problem: String,
        /// The path of the node's log, and an excerpt of it.
        stderr: String,
    },
    /// A node wrote invalid output before the test started.
    #[error("{violation}; nodes must write messages to stdout and all other output to stderr")]
    Protocol {
        /// A description of the protocol violation.
        violation: String,
    },
    /// The run's result files could not be written.
    #[error("cannot write {}: {source}; check that ./store is writable", path.display())]
    Store {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The report could not be printed.
    #[error("cannot print the report: {0}")]
    Print(#[from] io::Error),
}
