//! Why the command has failed, as a message for people and an exit code for scripts.

use std::{error::Error, io, process::ExitCode};

use quorate::admin::AdminError;

/// Why the command has failed.
#[derive(Debug)]
pub(crate) enum Failure {
    Operation(AdminError),
    /// The request was refused, or something on this machine has failed.
    Failed(String),
    /// The command line is wrong.
    Usage(String),
    /// The command has shown what it was asked for, and there is a problem with it.
    Unhealthy,
}

impl Failure {
    /// Converts an error whose message is complete.
    pub(crate) fn of(error: impl Error) -> Self {
        Self::Failed(error.to_string())
    }

    /// Returns the message to print, or `None` if the output already contains everything.
    pub(crate) fn text(&self) -> Option<String> {
        Some(match self {
            Self::Unhealthy => return None,
            Self::Failed(text) | Self::Usage(text) => text.clone(),
            Self::Operation(AdminError::InProgress(obstacle)) => {
                format!("not finished yet ({obstacle}): repeat the command to wait for the end")
            }
            Self::Operation(error) => error.to_string(),
        })
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Operation(
                AdminError::Unreachable(_) | AdminError::Unauthenticated(_) | AdminError::Aborted,
            ) => 3,
            Self::Operation(AdminError::InProgress(_)) => 4,
            Self::Operation(_) | Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::Unhealthy => 5,
        })
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        Self::Operation(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("cannot write the output: {error}"))
    }
}
