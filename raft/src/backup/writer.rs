//! Writes a backup to a file, or to another server or program.

use std::{
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use super::{
    BackupError, Progress,
    records::{Kind, PIECE_BYTES, RecordError, Records},
    summary::{ClusterSummary, Contents, GroupSummary},
};

use crate::env::{file_system, fs::File, sync_directories_above};

/// Why a copy is incomplete.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Writing has failed.
    Output(io::Error),
    /// Reading the source has failed. Another server may be able to provide the same data.
    Source(RecordError),
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        Self::Source(error)
    }
}

/// Writes a backup, group by group.
pub(crate) struct BackupWriter<W>(Records<W>);

impl<W: Write> BackupWriter<W> {
    /// Starts a complete backup.
    pub(crate) fn begin(output: W, cluster: &ClusterSummary) -> io::Result<Self> {
        let mut records = Records::begin(output)?;
        records.put(Kind::Cluster, &serde_json::to_vec(cluster)?)?;
        Ok(Self(records))
    }

    /// Starts a stream with a single group, which [`copy_group`](Self::copy_group) adds to a backup.
    pub(crate) fn of_group(output: W) -> io::Result<Self> {
        Records::begin(output).map(Self)
    }

    /// Adds a group, whose state `write` writes.
    pub(crate) fn add_group(
        &mut self,
        group: &GroupSummary,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.0.put(Kind::Group, &serde_json::to_vec(group)?)?;
        let mut pieces = BufWriter::with_capacity(PIECE_BYTES, Pieces(&mut self.0));
        write(&mut pieces)?;
        pieces.flush()?;
        drop(pieces);
        self.0.put(Kind::Complete, &[])
    }

    /// Adds a group from [the stream](Self::of_group) of another server. If the stream is interrupted, the group can be
    /// added again.
    pub(crate) fn copy_group(&mut self, mut from: Records<impl Read>) -> Result<(), Failure> {
        let mut has_begun = false;
        loop {
            let (kind, content) = match from.next() {
                Ok(record) => record,
                Err(error) => {
                    if has_begun {
                        self.0.put(Kind::BrokenOff, &[]).map_err(Failure::Output)?;
                    }
                    return Err(Failure::Source(error));
                }
            };
            has_begun = true;
            self.0.put(kind, &content).map_err(Failure::Output)?;
            if kind == Kind::Complete {
                return Ok(());
            }
        }
    }

    /// Completes the backup, after all groups were added.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.0.put(Kind::End, &[])?;
        self.0.flush()
    }
}

/// Turns each write into a record.
struct Pieces<'a, W>(&'a mut Records<W>);

impl<W: Write> Write for Pieces<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES);
        self.0.put(Kind::State, &bytes[..taken])?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Saves a backup, which `write` produces. It is written to a temporary file, which is renamed to `path` when it is
/// complete and durable. Until then, an earlier backup with this name remains.
pub(crate) fn save(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let failed = |source| BackupError::File { path: path.to_owned(), source };
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".unfinished");
    let unfinished = PathBuf::from(unfinished);
    let file = File::create_locked(&unfinished)
        .map_err(failed)?
        .ok_or_else(|| BackupError::InUse(path.to_owned()))?;
    let mut output = BufWriter::new(Output { file, failure: None });
    let written = write(&mut output).and_then(|()| output.flush().map_err(failed));
    // If writing to the file has failed, report that error, because it is clearer than those that follow from it.
    let written = output.get_mut().failure.take().map_or(written, |failure| Err(failed(failure)));
    let files = file_system();
    let saved = written.and_then(|()| {
        output.get_ref().file.sync_all().map_err(failed)?;
        files.rename(&unfinished, path).map_err(failed)?;
        sync_directories_above(&*files, path).map_err(|(_, source)| failed(source))
    });
    if saved.is_err() {
        // If this fails, the file only uses disk space, and the next backup with this name removes it.
        let _removed = files.remove(&unfinished);
    }
    saved
}

/// Stores the error with which writing to the file has failed.
struct Output {
    file: File,
    failure: Option<io::Error>,
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).map_err(|error| {
            let kind = error.kind();
            self.failure = Some(error);
            kind.into()
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Copies a backup from another server, and verifies it.
pub(crate) fn copy(
    from: impl Read,
    output: &mut dyn Write,
    mut progress: impl FnMut(Progress),
) -> Result<(), Failure> {
    let mut from = Records::open(from)?;
    let mut to = Records::begin(output).map_err(Failure::Output)?;
    let mut contents = Contents::default();
    while !contents.is_complete() {
        let (kind, content) = from.next()?;
        contents.add(kind, &content)?;
        to.put(kind, &content).map_err(Failure::Output)?;
        progress(contents.progress());
    }
    to.flush().map_err(Failure::Output)
}
