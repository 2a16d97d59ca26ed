//! The description of a state machine that has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    consensus::LogIndex,
    group::{MAIN_NAME, describe_group},
};

/// Why a replica on a `Server` no longer applies commands: its state has panicked or returned an error. The
/// replica still stores the log and votes. The guide (`docs/guide/recovery.md`) says how to continue, and so
/// does the text that this type prints.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the group.
    pub group: String,
    /// The index of the log entry at which the state has failed.
    pub index: LogIndex,
    /// The method that has failed.
    pub method: Method,
    /// What has happened.
    pub cause: FailureCause,
    /// The message of the panic or the error.
    pub message: String,
    /// The command as JSON, or in hexadecimal if it cannot be decoded. A long one is cut off after 1,000
    /// bytes. `None` unless the method is `apply`.
    pub command: Option<String>,
}

/// A method of [`Replicated`](crate::Replicated) that changes the state. It prints as its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Method {
    /// [`begin_epoch`](crate::Replicated::begin_epoch)
    BeginEpoch,
    /// [`advance_time`](crate::Replicated::advance_time)
    AdvanceTime,
    /// [`begin_version`](crate::Replicated::begin_version)
    BeginVersion,
    /// [`apply`](crate::Replicated::apply)
    Apply,
}

/// The cause of a [`Failure`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureCause {
    /// The method has panicked.
    Panic,
    /// The method, or the commit after it, has returned an error.
    Error,
    /// This program cannot decode the command.
    UnknownCommand,
    /// The process has ended during this call several times.
    Abort,
    /// The replica has promised to await the outcome of a skip.
    Promise,
    /// The commit of a transaction with several entries has failed, and the index is the first of them. The
    /// replica restarts by itself, and commits these entries one at a time to find the cause.
    BatchCommit,
}

/// Prints the name that serde gives the variant.
impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, index, method, cause, message, .. } = self;
        let name = describe_group(group);
        let option = if group == MAIN_NAME { String::new() } else { format!(" --group {group}") };
        write!(f, "this replica of {name} has stopped applying at index {index} of the log: ")?;
        let skip = format!("run `quorate skip {index}{option}` if all replicas have failed there");
        match cause {
            FailureCause::UnknownCommand => write!(
                f,
                "it cannot decode the command ({message}). Update this server to a program that knows the command, or {skip}"
            ),
            FailureCause::Promise => {
                write!(f, "{message}. It continues by itself when a majority of the servers is running")
            }
            FailureCause::BatchCommit => {
                write!(f, "a batch commit failed ({message}); retrying its commands one at a time")
            }
            FailureCause::Panic | FailureCause::Error | FailureCause::Abort => {
                write!(f, "`{method}` has failed (")?;
                cause.serialize(&mut *f)?;
                write!(f, ": {message}). Correct the cause and restart this server")?;
                if *method == Method::Apply { write!(f, ", or {skip}") } else { Ok(()) }
            }
        }
    }
}
