//! Writes a backup to a file, or to another server or program.

use std::{
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use super::{
    BackupError, Progress,
    records::{Kind, PIECE_BYTES, RecordError, Records},
    summary::{self, ClusterSummary, Contents, GroupSummary, Missing},
};

use crate::env::{file_system, fs::File, sync_directories_above};

/// Why a copy is incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Writing has failed.
    #[error(transparent)]
    Output(#[from] io::Error),
    /// Reading the source has failed. Another server may be able to provide the same data.
    #[error(transparent)]
    Source(#[from] RecordError),
}

/// Writes a backup, group by group.
pub(crate) struct BackupWriter<W> {
    records: Records<W>,
    missing: Missing,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a complete backup.
    pub(crate) fn begin(output: W, cluster: &ClusterSummary) -> io::Result<Self> {
        let mut backup = Self::of_groups(output)?;
        backup.records.put(Kind::Cluster, &serde_json::to_vec(cluster)?)?;
        Ok(backup)
    }

    /// Starts a stream with some groups, which [`copy_groups`](Self::copy_groups) adds to a backup.
    pub(crate) fn of_groups(output: W) -> io::Result<Self> {
        Ok(Self { records: Records::begin(output)?, missing: Missing::new() })
    }

    /// Adds a group, whose state `write` writes. If `write` fails although the output works, the group is
    /// [missing](Self::missing).
    pub(crate) fn add_group(
        &mut self,
        group: &GroupSummary,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.records.put(Kind::Group, &serde_json::to_vec(group)?)?;
        let mut pieces =
            BufWriter::with_capacity(PIECE_BYTES, Pieces { records: &mut self.records, has_failed: false });
        let written = write(&mut pieces).and_then(|()| pieces.flush());
        let has_output_failed = pieces.into_parts().0.has_failed;
        match written {
            Ok(()) => self.records.put(Kind::Complete, &[]),
            Err(error) if has_output_failed => Err(error),
            Err(error) => {
                self.missing.insert(group.name.clone(), error.to_string());
                self.records.put(Kind::Missing, error.to_string().as_bytes())
            }
        }
    }

    /// Adds the groups in [the stream](Self::of_groups) of another server.
    pub(crate) fn copy_groups(&mut self, from: impl Read) -> Result<(), Failure> {
        let (mut from, mut name) = (Records::open(from)?, String::new());
        loop {
            let (kind, content) = from.next()?;
            match kind {
                Kind::End => return Ok(()),
                Kind::Group => name = summary::read::<GroupSummary>(&content)?.name,
                Kind::Missing => {
                    self.missing.insert(name.clone(), String::from_utf8_lossy(&content).into_owned());
                }
                Kind::Cluster | Kind::State | Kind::Complete => {}
            }
            self.records.put(kind, &content)?;
        }
    }

    /// Returns the groups so far whose states could not be written.
    pub(crate) const fn missing(&self) -> &Missing {
        &self.missing
    }

    /// Completes the backup, after all groups were added.
    pub(crate) fn finish(mut self) -> io::Result<Missing> {
        self.records.put(Kind::End, &[])?;
        self.records.flush().map(|()| self.missing)
    }
}

/// Turns each write into a record.
struct Pieces<'a, W> {
    records: &'a mut Records<W>,
    has_failed: bool,
}

impl<W: Write> Write for Pieces<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES);
        self.records.put(Kind::State, &bytes[..taken]).inspect_err(|_| self.has_failed = true)?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Saves a backup, which `write` produces. It is written to a temporary file, which is renamed to `path` when it is
/// complete and durable. Until then, an earlier backup with this name remains. It also remains if groups are missing,
/// because it may have the only copy of them.
pub(crate) fn save(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> Result<Missing, BackupError>,
) -> Result<(), BackupError> {
    let failed = |source| BackupError::File { path: path.to_owned(), source };
    let unfinished = with_suffix(path, ".unfinished");
    let file = File::create_locked(&unfinished)
        .map_err(failed)?
        .ok_or_else(|| BackupError::InUse(path.to_owned()))?;
    let mut output = BufWriter::new(Output { file, failure: None });
    let written = write(&mut output).and_then(|missing| output.flush().map(|()| missing).map_err(failed));
    // If writing to the file has failed, report that error, because it is clearer than those that follow from it.
    let written = output.get_mut().failure.take().map_or(written, |failure| Err(failed(failure)));
    let files = file_system();
    let saved = written.and_then(|missing| {
        let is_taken = !missing.is_empty() && File::open(path).is_ok();
        let path = if is_taken { with_suffix(path, ".incomplete") } else { path.to_owned() };
        output.get_ref().file.sync_all().map_err(failed)?;
        files.rename(&unfinished, &path).map_err(failed)?;
        sync_directories_above(&*files, &path).map_err(|(_, source)| failed(source))?;
        Ok((path, missing))
    });
    if saved.is_err() {
        // If this fails, the file only uses disk space, and the next backup with this name removes it.
        let _removed = files.remove(&unfinished);
    }
    let (path, missing) = saved?;
    if missing.is_empty() { Ok(()) } else { Err(BackupError::Incomplete { path, missing }) }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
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
) -> Result<Missing, Failure> {
    let mut from = Records::open(from)?;
    let mut to = Records::begin(output)?;
    let mut contents = Contents::default();
    while !contents.is_complete() {
        let (kind, content) = from.next()?;
        contents.add(kind, &content)?;
        to.put(kind, &content)?;
        progress(contents.progress());
    }
    to.flush()?;
    Ok(contents.into_summary().missing)
}
