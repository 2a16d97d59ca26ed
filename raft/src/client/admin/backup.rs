//! Fetches backups from a server.

use super::remote::RemoteAdmin;
use crate::{
    backup::{self, BackupError, Output, Progress},
    client::operation::{OperationError, refused},
    protocol::{Request, ServerReport},
};

impl RemoteAdmin {
    /// Tries one server after the other. The output is opened only when one of them answers.
    pub(super) fn save_backup(
        &self,
        open: impl FnOnce() -> Result<Output, BackupError>,
        mut progress: impl FnMut(Progress),
    ) -> Result<(), OperationError> {
        let mut servers = self.reports()?;
        servers.retain(|server| server.report.is_ok());
        // Prefer a follower, and ask a server that is not ready last, because it would make this program wait.
        let rank = |report: &ServerReport| (report.readiness_failures().count(), report.role == "leader");
        servers.sort_by_key(|server| server.report.as_ref().ok().map(rank));
        let saved = open().and_then(|mut output| {
            let mut written = Err("no server can be reached".to_owned());
            for server in &servers {
                let download = self.pool.to(&server.address).download(&Request::Backup).map_err(Into::into);
                let copied = download.and_then(|download| backup::copy(download, &mut output, &mut progress));
                written = copied.map_err(|error| error.to_string());
                if written.is_ok() || !output.rewind() {
                    break;
                }
            }
            output.finish(written)
        });
        saved.or_else(|error| refused(error.to_string()))
    }
}
