//! Error messages and exit codes of the CLI.

use std::{error::Error, io, process::ExitCode};

use quorate::admin::AdminError;

/// The reason a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Operation(#[from] AdminError),
    /// The operation did not complete before the timeout. The string says what it is waiting for.
    #[error("operation still in progress ({0}); rerun the command to keep waiting")]
    InProgress(String),
    /// The request was rejected, or a local error occurred.
    #[error("{0}")]
    Failed(String),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    /// The command-line arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The command's output already reports a problem, so no further message is printed.
    #[error("a problem was found")]
    Unhealthy,
}

impl Failure {
    /// Converts an error whose message needs no additional context.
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
