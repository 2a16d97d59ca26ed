//! Downloads, for data that do not fit into one message, such as a backup. The server writes the data, and a client or
//! another server fetches them [in pieces](pieces).

mod pieces;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use self::pieces::{CANCELLED, Download, Piece};
use super::{
    line::Line,
    protocol::{Answer, Reason, Request},
    reception::Pending,
    service::say,
    surroundings::until,
};
use crate::{
    env::{Instant, random_u64, sync::Mutex, thread},
    runtime::Outcome,
    sessions::Pause,
    util::backoff::Backoff,
};

/// The maximum number of concurrent downloads of a server. Each of them may keep a whole state in memory, as it was
/// when the download began.
const DOWNLOADS_MAX: usize = 16;

/// The maximum size of a piece, unless messages must be even smaller.
const PIECE_BYTES: usize = 1 << 20;

/// The server answers after this time even if the piece is not ready. The visitor then asks again, which shows that it
/// is still there.
const ANSWER: Duration = Duration::from_secs(1);

/// A visitor gives up if it cannot reach the server for this time after the first failure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// The current downloads of a server, by their ids. `None` if the server is stopping.
pub(super) struct Downloads(Mutex<Option<BTreeMap<u64, Arc<Download>>>>);

impl Downloads {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Some(BTreeMap::new())))
    }

    /// Starts a download. `write` produces the data on its own thread.
    pub(super) fn begin(
        &self,
        max_bytes: usize,
        write: impl FnOnce(&mut dyn Write) -> Result<(), String> + Send + 'static,
    ) -> Answer {
        let mut downloads = self.0.lock();
        let Some(downloads) = &mut *downloads else {
            return Answer::Impossible("the server is stopping".to_owned());
        };
        downloads.retain(|_, download| !download.is_over());
        if downloads.len() >= DOWNLOADS_MAX {
            return Answer::Refused { reason: Reason::Busy, leader: None };
        }
        let id = random_u64();
        let download = Download::new();
        let own = Arc::clone(&download);
        let run = move || own.write(max_bytes.min(PIECE_BYTES), write);
        if let Err(error) = thread::Builder::new().name("quorate-download".to_owned()).spawn(run) {
            return Answer::Impossible(format!("the server cannot start a thread: {error}"));
        }
        downloads.insert(id, download);
        Answer::Download(id)
    }

    /// Cancels all downloads, and begins no more, because the server is stopping.
    pub(super) fn end_all(&self) {
        let downloads = self.0.lock().take();
        downloads.into_iter().flatten().for_each(|(_, download)| download.cancel());
    }

    /// Answers a visitor that asks for this piece. A visitor that has received the last piece asks for one more, and
    /// this ends the download.
    pub(super) fn fetch(&self, id: u64, piece: u64) -> Pending {
        let mut downloads = self.0.lock();
        let Some(download) = downloads.as_ref().and_then(|downloads| downloads.get(&id).cloned()) else {
            return say(&Answer::Impossible(CANCELLED.to_owned())).into();
        };
        if download.is_complete(piece) {
            downloads.as_mut().and_then(|downloads| downloads.remove(&id));
            return say(&Answer::Done).into();
        }
        Pending::Large(Box::pin(async move {
            if let Some(written) = download.ask(piece) {
                until(Pause::new(ANSWER), written).await;
            }
            say(&match download.piece(piece) {
                Ok(Some(Piece { bytes, is_last })) => Answer::Piece { bytes, is_last },
                Ok(None) => Answer::UnderWay,
                Err(reason) => Answer::Impossible(reason),
            })
        }))
    }
}

/// Reads a download from another server.
pub(super) struct Fetching {
    line: Arc<Line>,
    id: u64,
    /// The number of the current piece.
    number: u64,
    piece: Bytes,
    is_last: bool,
}

impl Fetching {
    /// Sends `request` to the server, which begins the download.
    pub(super) fn begin(line: Arc<Line>, request: &Request) -> io::Result<Self> {
        let piece = Bytes::new();
        let refusal = match ask(&line, request)? {
            Answer::Download(id) => return Ok(Self { line, id, number: 0, piece, is_last: false }),
            Answer::Impossible(reason) => reason,
            Answer::Refused { reason: Reason::Busy, .. } => {
                "it already serves the maximum number of downloads".to_owned()
            }
            Answer::Refused { .. } => "it has no replica".to_owned(),
            _ => "its release does not support backups: update it".to_owned(),
        };
        Err(io::Error::other(format!("{}: {refusal}", line.address)))
    }

    fn advance(&mut self) -> io::Result<()> {
        let request = Request::Fetch { download: self.id, piece: self.number + 1 };
        loop {
            match ask(&self.line, &request)? {
                Answer::Piece { bytes, is_last } => {
                    (self.piece, self.is_last) = (bytes, is_last);
                    self.number += 1;
                    if is_last {
                        // Tell the server that the download is complete. If this message is lost, the server deletes
                        // the download after a while.
                        drop(self.line.send(&Request::Fetch { download: self.id, piece: self.number + 1 }));
                    }
                    return Ok(());
                }
                Answer::UnderWay => {}
                Answer::Impossible(reason) => return Err(io::Error::other(reason)),
                _ => {
                    return Err(io::Error::other(format!(
                        "{} runs another version: update it",
                        self.line.address
                    )));
                }
            }
        }
    }
}

impl Read for Fetching {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            if self.is_last {
                return Ok(0);
            }
            self.advance()?;
        }
        let read = self.piece.len().min(buffer.len());
        buffer[..read].copy_from_slice(&self.piece.split_to(read));
        Ok(read)
    }
}

/// Sends a request to a server, and retries for a while if the server cannot be reached.
fn ask(line: &Arc<Line>, request: &Request) -> io::Result<Answer> {
    let (mut first_failure, mut pauses) = (None, Backoff::new(PAUSE.0, PAUSE.1, 0));
    loop {
        // A piece may take long on a slow link. The connection itself notices if the server is dead.
        if let Ok(Outcome::Applied(answer)) = line.send(request).wait(Duration::MAX) {
            return Ok(answer);
        }
        if first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{}: {}", line.address, line.trouble()),
            ));
        }
        thread::sleep(pauses.next());
    }
}
