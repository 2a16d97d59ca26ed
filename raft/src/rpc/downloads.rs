//! Downloads, for data that do not fit into one message, such as a backup. The server writes the data, and a client or
//! another server fetches them [in chunks](chunks).

mod chunks;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, io::Write, sync::Arc, time::Duration};

use self::chunks::{CANCELLED, Chunk, Download};
use super::requests::Serving;
use crate::{
    env::{self, sync::Mutex, thread},
    protocol::{Reason, Response},
    task::timeout,
};

/// The maximum number of concurrent downloads of a server. Each of them may keep a whole state in memory, as it was
/// when the download began.
const DOWNLOADS_MAX: usize = 16;

/// The maximum size of a chunk, unless messages must be even smaller.
const CHUNK_BYTES: usize = 1 << 20;

/// The server responds after this time even if the chunk is not ready. The client then asks again, which shows that it
/// is still there.
const RESPONSE_INTERVAL: Duration = Duration::from_secs(1);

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
    ) -> Response {
        let mut downloads = self.0.lock();
        let Some(downloads) = &mut *downloads else {
            return Response::Failed("the server is stopping".to_owned());
        };
        downloads.retain(|_, download| !download.is_over());
        if downloads.len() >= DOWNLOADS_MAX {
            return Response::refused(Reason::Busy);
        }
        let id = env::random_u64();
        let download = Download::new();
        let own = Arc::clone(&download);
        let run = move || own.write(max_bytes.min(CHUNK_BYTES), write);
        if let Err(error) = thread::Builder::new().name("quorate-download".to_owned()).spawn(run) {
            return Response::Failed(format!("the server cannot start a thread: {error}"));
        }
        downloads.insert(id, download);
        Response::Download(id)
    }

    /// Ends a download whose client does not need it any more.
    pub(super) fn end(&self, id: u64) -> Response {
        let download = self.0.lock().as_mut().and_then(|downloads| downloads.remove(&id));
        download.into_iter().for_each(|download| download.cancel());
        Response::Done
    }

    /// Cancels all downloads, and begins no more, because the server is stopping.
    pub(super) fn end_all(&self) {
        let downloads = self.0.lock().take();
        downloads.into_iter().flatten().for_each(|(_, download)| download.cancel());
    }

    /// Responds to a client that asks for this chunk.
    pub(super) fn fetch(&self, id: u64, chunk: u64) -> Serving {
        let Some(download) = self.0.lock().as_ref().and_then(|downloads| downloads.get(&id).cloned()) else {
            return Serving::Ready(Response::Failed(CANCELLED.to_owned()));
        };
        Serving::later(async move {
            if let Some(written) = download.ask(chunk) {
                timeout(RESPONSE_INTERVAL, written).await;
            }
            match download.chunk(chunk) {
                Ok(Some(Chunk { bytes, is_last })) => Response::Chunk { bytes, is_last },
                Ok(None) => Response::InProgress(String::new()),
                Err(reason) => Response::Failed(reason),
            }
        })
    }
}
