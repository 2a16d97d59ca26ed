//! Fetches backups from a server.

use std::{
    fmt,
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::remote::RemoteAdmin;
use crate::{
    backup::{self, BackupError, Missing, Progress},
    client::{
        connection::{Connection, ConnectionPool},
        operation::{OperationError, refused},
    },
    env::{Instant, thread},
    group::GroupId,
    protocol::{Reason, Request, Response},
    runtime::Outcome,
    util::backoff::Backoff,
};

/// A download fails if the server cannot be reached for this time after the first failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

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
        let download =
            Download::of(self.pool.to(address), &Request::Backup).map_err(|error| not_taken(&error))?;
        backup::copy(download, output, progress).map_err(|failure| not_taken(&failure))
    }
}

/// Reads a backup from a server, chunk by chunk.
pub(crate) struct Download {
    connection: Arc<Connection>,
    id: u64,
    /// The number of the current chunk.
    number: u64,
    chunk: Bytes,
    is_last: bool,
}

impl Download {
    /// Sends a request that begins a download.
    pub(crate) fn of(connection: Arc<Connection>, begin: &Request) -> io::Result<Self> {
        match request(&connection, begin)? {
            Response::Download(id) => Ok(Self::new(connection, id)),
            refusal => Err(refusal_of(&connection.address, refusal)),
        }
    }

    /// Has the server at `address` copy the current states of these groups. Returns their download, and the last index
    /// that each of them contains.
    pub(crate) async fn of_groups(
        pool: &ConnectionPool,
        address: &str,
        groups: Vec<GroupId>,
    ) -> io::Result<(Self, Vec<u64>)> {
        let connection = pool.to(address);
        match connection.call(&Request::Export(groups), Duration::MAX).await {
            Ok(Response::Exported { download, indexes }) => Ok((Self::new(connection, download), indexes)),
            Ok(refusal) => Err(refusal_of(address, refusal)),
            Err(error) => Err(io::Error::other(format!("{address}: {error}"))),
        }
    }

    const fn new(connection: Arc<Connection>, id: u64) -> Self {
        Self { connection, id, number: 0, chunk: Bytes::new(), is_last: false }
    }

    /// Returns a function that keeps the server from cancelling this download while no chunk was fetched yet.
    pub(crate) fn keep_alive(&self) -> impl Fn() + Send + use<> {
        let (connection, download) = (Arc::clone(&self.connection), self.id);
        move || drop(connection.send(&Request::FetchChunk { download, chunk: 0 }))
    }

    fn next_request(&self) -> Request {
        Request::FetchChunk { download: self.id, chunk: self.number + 1 }
    }

    fn advance(&mut self) -> io::Result<()> {
        loop {
            match request(&self.connection, &self.next_request())? {
                Response::Chunk { bytes, is_last } => {
                    (self.chunk, self.is_last) = (bytes, is_last);
                    self.number += 1;
                    return Ok(());
                }
                Response::InProgress(_) => {}
                Response::Failed(reason) => return Err(io::Error::other(reason)),
                _ => return Err(io::Error::other(format!("{} was restarted", self.connection.address))),
            }
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        // If this message is lost, the server deletes the download after a while.
        drop(self.connection.send(&Request::EndDownload(self.id)));
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            if self.is_last {
                return Ok(0);
            }
            self.advance()?;
        }
        let read = self.chunk.len().min(buffer.len());
        buffer[..read].copy_from_slice(&self.chunk.split_to(read));
        Ok(read)
    }
}

/// Returns the error for a server that has not begun a download.
fn refusal_of(address: &str, response: Response) -> io::Error {
    let reason = match response {
        Response::Failed(reason) => reason,
        Response::Refused { reason: Reason::Busy, .. } => {
            "it already serves the maximum number of downloads".to_owned()
        }
        _ => "it is not running yet".to_owned(),
    };
    io::Error::other(format!("{address}: {reason}"))
}

/// Sends a request to a server, and retries for a while if the server cannot be reached.
fn request(connection: &Arc<Connection>, request: &Request) -> io::Result<Response> {
    let (mut first_failure, mut pauses) = (None, Backoff::new(PAUSE.0, PAUSE.1, 0));
    loop {
        // A chunk may take long on a slow link. The connection itself notices if the server is dead.
        if let Ok(Outcome::Applied(response)) = connection.send(request).wait(Duration::MAX) {
            return Ok(response);
        }
        if first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            let error = format!("{}: {}", connection.address, connection.last_error());
            return Err(io::Error::new(io::ErrorKind::TimedOut, error));
        }
        thread::sleep(pauses.next());
    }
}
