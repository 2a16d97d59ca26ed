//! Backup destinations: an atomically replaced file, or a stream.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use super::{Manifest, USE};
use crate::{
    data_dir::RecoveryError,
    env::{
        file_system,
        fs::{self, File},
        sync_directories_above,
    },
};

/// The destination of one backup.
pub(crate) struct Output {
    path: PathBuf,
    sink: Sink,
    is_empty: bool,
    /// The original write error, which is more informative than the errors it causes later.
    failure: Option<io::Error>,
}

enum Sink {
    /// A temporary file that is renamed into place once it is complete and durable.
    File(File),
    Stream(Box<dyn Write>),
}

impl Output {
    /// Opens the destination, following symlinks. Pipes and devices are written to directly; any other file
    /// is replaced. A killed backup leaves its `.unfinished` file behind, which the next backup overwrites.
    pub(crate) fn create(path: &Path) -> Result<Self, RecoveryError> {
        let failed = RecoveryError::io(USE, path);
        if let Some(stream) = fs::open_special(path).map_err(&failed)? {
            return Ok(Self { path: path.to_owned(), ..Self::of_stream(stream) });
        }
        let path = fs::follow_links(path).last().unwrap_or_default();
        let file = File::create_locked(&with_suffix(&path, ".unfinished")).map_err(failed)?;
        let file = file.ok_or_else(|| RecoveryError::BackupInUse(path.clone()))?;
        Ok(Self { path, sink: Sink::File(file), is_empty: true, failure: None })
    }

    pub(crate) fn of_stream(stream: Box<dyn Write>) -> Self {
        Self { path: super::STREAM.into(), sink: Sink::Stream(stream), is_empty: true, failure: None }
    }

    /// Discards the output so far in preparation for a retry. Returns `false` if that is not possible.
    pub(crate) fn rewind(&mut self) -> bool {
        match &mut self.sink {
            _ if self.failure.is_some() => false,
            Sink::File(file) => file.truncate().is_ok(),
            Sink::Stream(_) => self.is_empty,
        }
    }

    /// Finalizes the backup. If `written` is an error, deletes the temporary file instead and keeps any
    /// existing file with the same name. An existing file is also kept if the new backup lacks groups,
    /// because that file may hold their only copy. The new backup then gets the suffix `.incomplete`.
    pub(crate) fn finish(self, written: Result<Manifest, String>) -> Result<(), RecoveryError> {
        let Self { mut path, sink, failure, .. } = self;
        let missing = written.as_ref().map(Manifest::list_missing).unwrap_or_default();
        let mut written = match failure {
            Some(failure) => Err(RecoveryError::io(USE, &path)(failure)),
            None => written.map(drop).map_err(RecoveryError::BackupFailed),
        };
        if let Sink::File(file) = &sink {
            let unfinished = with_suffix(&path, ".unfinished");
            let is_free = || File::open(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            if !missing.is_empty() && !is_free() {
                path = with_suffix(&path, ".incomplete");
            }
            let failed = RecoveryError::io(USE, &path);
            written = written.and_then(|()| publish(file, &unfinished, &path).map_err(failed));
            if written.is_err() {
                // If this fails, the file merely wastes disk space until the next backup with this name
                // removes it.
                let _removed = file_system().remove(&unfinished);
            }
        }
        written?;
        if missing.is_empty() { Ok(()) } else { Err(RecoveryError::BackupIncomplete(path, missing)) }
    }

    /// Runs `call` on the file or stream, and records any error.
    fn record<T>(&mut self, call: impl FnOnce(&mut dyn Write) -> io::Result<T>) -> io::Result<T> {
        let result = match &mut self.sink {
            Sink::File(file) => call(file),
            Sink::Stream(stream) => call(stream),
        };
        result.map_err(|error| self.failure.insert(error).kind().into())
    }
}

/// Makes a file durable under its final name.
fn publish(file: &File, unfinished: &Path, path: &Path) -> io::Result<()> {
    let files = file_system();
    file.sync_all()?;
    files.rename(unfinished, path)?;
    sync_directories_above(&*files, path).map_err(|(_, source)| source)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_empty = false;
        self.record(|sink| sink.write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.record(|sink| sink.flush())
    }
}
