//! The description of a state machine that has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::group::describe_group;

/// Why a replica on a [`Server`](crate::Server) no longer applies commands: its state has panicked or returned an error. The
/// replica still stores the log and votes. [The guide](crate::guide::failures) says how to continue, and so does the text
/// that this type prints.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Failure {
    /// The name of the group. It is empty for the main group.
    pub group: String,
    /// The index of the log entry at which the state has failed.
    pub index: u64,
    /// The method that has failed: `apply`, `advance_time`, `begin_version` or `begin_epoch`.
    pub method: String,
    /// What has happened:
    ///
    /// - `panic` or `error`: the method has panicked, or has returned an error;
    /// - `unknown command`: this program cannot decode the command;
    /// - `abort`: the process has ended during this call several times;
    /// - `promise`: the replica awaits the outcome of a [skip](crate::client::Admin::skip).
    pub cause: String,
    /// The message of the panic or the error.
    pub message: String,
    /// The command as JSON, or in hexadecimal if it cannot be decoded. A long one is cut off after 1,000 bytes. `None`
    /// unless the method is `apply`.
    pub command: Option<String>,
}

impl Failure {
    pub(crate) const PANIC: &str = "panic";
    pub(crate) const ERROR: &str = "error";
    pub(crate) const UNKNOWN_COMMAND: &str = "unknown command";
    pub(crate) const ABORT: &str = "abort";
    pub(crate) const PROMISE: &str = "promise";
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, index, method, cause, message, .. } = self;
        let name = describe_group(group);
        let option = if group.is_empty() { String::new() } else { format!(" --group {group}") };
        write!(f, "this replica of {name} has stopped applying at index {index} of the log: ")?;
        let skip = format!("run `quorate skip {index}{option}` if all replicas have failed there");
        match cause.as_str() {
            Self::UNKNOWN_COMMAND => write!(
                f,
                "it cannot decode the command ({message}). Update this server to a program that knows the command, or {skip}"
            ),
            Self::PROMISE => {
                write!(f, "{message}. It continues by itself when a majority of the servers is running")
            }
            _ if method != "apply" => write!(
                f,
                "`{method}` has failed ({cause}: {message}). Correct the cause and restart this server"
            ),
            _ => write!(
                f,
                "`{method}` has failed ({cause}: {message}). Correct the cause and restart this server, or {skip}"
            ),
        }
    }
}
