//! Why the command has failed, as a message for people and an exit code for scripts.

use std::{error::Error, io, process::ExitCode};

use quorate::admin::AdminError;

/// Why the command has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Operation(#[from] AdminError),
    /// The operation has not ended before the timeout. The text says what it waits for.
    #[error("not finished yet ({0}): repeat the command to wait for the end")]
    InProgress(String),
    /// The request was refused, or something on this machine has failed.
    #[error("{0}")]
    Failed(String),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// The command has shown what it was asked for, and there is a problem with it. No further message is
    /// printed.
    #[error("a problem was found")]
    Unhealthy,
}

impl Failure {
    /// Converts an error whose message is complete.
    pub(crate) fn of(error: impl Error) -> Self {
        Self::Failed(error.to_string())
    }

    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Operation(
                AdminError::Unreachable(_) | AdminError::Unauthenticated(_) | AdminError::Aborted,
            ) => 3,
            Self::InProgress(_) => 4,
            Self::Operation(_) | Self::Failed(_) | Self::Output(_) => 1,
            Self::Usage(_) => 2,
            Self::Unhealthy => 5,
        })
    }
}
