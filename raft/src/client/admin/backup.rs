//! Fetches backups from a server.

use std::{fmt, io::Write, path::Path};

use super::remote::RemoteAdmin;
use crate::{
    backup::{self, BackupError, Missing, Progress},
    client::operation::{OperationError, refused},
    protocol::Request,
};

impl RemoteAdmin {
    pub(super) fn save_backup(
        &self,
        path: &Path,
        mut progress: impl FnMut(Progress),
    ) -> Result<(), OperationError> {
        let mut servers = self.reports()?;
        servers.retain(|server| server.report.is_ok());
        // Prefer a follower, and ask a server that is not ready last, because it would make this program wait.
        servers.sort_by_key(|server| {
            server
                .report
                .as_ref()
                .ok()
                .map(|report| (report.readiness_failures().count(), report.role == "leader"))
        });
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
    ) -> Result<Missing, BackupError> {
        let not_taken = |error: &dyn fmt::Display| BackupError::NotTaken(error.to_string());
        let download = self.pool.to(address).download(&Request::Backup).map_err(|error| not_taken(&error))?;
        backup::copy(download, output, progress).map_err(|failure| not_taken(&failure))
    }
}
