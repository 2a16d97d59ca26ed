//! Describes a state machine failure.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    consensus::LogIndex,
    group::{MAIN_NAME, describe_group},
    util::text::{escape, quote},
};

/// Why a replica on a `Server` no longer applies commands: its state machine panicked or returned an error.
/// The replica still stores the log and votes. Both `docs/guide/recovery.md` and this type's `Display` output
/// explain how to recover.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the group.
    pub group: String,
    /// The log index at which the state machine failed.
    pub index: LogIndex,
    /// The method that failed.
    pub method: Method,
    /// The kind of failure.
    pub cause: FailureCause,
    /// The panic or error message.
    pub message: String,
    /// The command as JSON, or in hexadecimal if it cannot be decoded, truncated to 1,000 bytes. `None`
    /// unless the method is `apply`.
    pub command: Option<String>,
}

/// A `Replicated` method that changes the state. Displays as the method name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Method {
    /// `begin_epoch`
    BeginEpoch,
    /// `advance_time`
    AdvanceTime,
    /// `begin_version`
    BeginVersion,
    /// `apply`
    Apply,
}

/// The cause of a [`Failure`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureCause {
    /// The method panicked.
    Panic,
    /// The method, or the commit that followed it, returned an error.
    Error,
    /// This version of the application cannot decode the command.
    UnknownCommand,
    /// The process died repeatedly during this call.
    Abort,
    /// The replica promised not to apply the command until the cluster has decided whether to skip it.
    Promise,
    /// A transaction with several entries failed before or in its commit, and the index refers to its first
    /// entry. The replica restarts automatically and commits these entries one at a time to find the cause.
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
        let option = if group == MAIN_NAME { String::new() } else { format!(" --group {}", escape(group)) };
        let message = if *cause == FailureCause::Promise { escape(message) } else { quote(message) };
        write!(f, "this replica of {name} has stopped applying commands at index {index}: ")?;
        let skip = format!("last resort if all replicas failed there: `quorate skip {index}{option}`");
        match cause {
            FailureCause::UnknownCommand => write!(
                f,
                "cannot decode the command ({message}); upgrade this server to a version that recognizes \
                 it ({skip})"
            ),
            FailureCause::Promise => {
                write!(f, "{message}; it resumes automatically once a majority of the servers is running")
            }
            FailureCause::BatchCommit => {
                write!(f, "a batch was not committed ({message}); retrying its commands one at a time")
            }
            FailureCause::Panic | FailureCause::Error | FailureCause::Abort => {
                write!(f, "`{method}` failed (")?;
                cause.serialize(&mut *f)?;
                let remedy = if *cause == FailureCause::Abort {
                    "this start did not retry the call, but the next one will, so restart this server with a \
                     fixed binary, even if it already runs one"
                } else {
                    "fix the cause and restart this server"
                };
                write!(f, ": {message}); {remedy}")?;
                if *method == Method::Apply { write!(f, " ({skip})") } else { Ok(()) }
            }
        }
    }
}
