//! Backups that an [`Admin`] takes.

use std::{fmt, io::Write, path::Path};

use super::Admin;
use crate::{
    backup::{self, BackupError, Failure, Progress},
    server::{
        downloads::Fetching,
        operation::{Operation, OperationError, refused},
        protocol::Request,
    },
};

impl Admin {
    /// Writes the state of the whole cluster into a file on this machine, like
    /// [`Server::backup`](super::super::Server::backup) on the machine of a server. `progress` is called for each part
    /// that has arrived.
    ///
    /// The backup comes from a follower if one can be reached. If that server fails meanwhile, the backup starts again
    /// from another one.
    pub fn backup(
        &self,
        path: impl AsRef<Path>,
        progress: impl FnMut(Progress) + Send + 'static,
    ) -> Operation {
        let (admin, path) = (self.clone(), path.as_ref().to_owned());
        Operation::begin(move || admin.save_backup(&path, progress))
    }

    fn save_backup(&self, path: &Path, mut progress: impl FnMut(Progress)) -> Result<(), OperationError> {
        let mut servers = self.reports()?;
        servers.retain(|server| server.report.is_ok());
        servers.sort_by_key(|server| server.report.as_ref().is_ok_and(|report| report.role == "leader"));
        let mut failure = "no server can be reached".to_owned();
        for server in servers {
            match backup::save(path, |output| self.fetch_backup(&server.address, output, &mut progress)) {
                Ok(()) => return Ok(()),
                Err(error @ BackupError::NotTaken(_)) => failure = error.to_string(),
                // This would fail with every other server too.
                Err(error) => return refused(error.to_string()),
            }
        }
        refused(failure)
    }

    fn fetch_backup(
        &self,
        address: &str,
        output: &mut dyn Write,
        progress: impl FnMut(Progress),
    ) -> Result<(), BackupError> {
        let not_taken = |error: &dyn fmt::Display| BackupError::NotTaken(error.to_string());
        let request = Request::Backup { group: None };
        let fetching = Fetching::begin(self.lines.to(address), &request);
        let copied = backup::copy(fetching.map_err(|error| not_taken(&error))?, output, progress);
        copied.map_err(|failure| match failure {
            Failure::Output(error) => not_taken(&error),
            Failure::Source(error) => not_taken(&error),
        })
    }
}
