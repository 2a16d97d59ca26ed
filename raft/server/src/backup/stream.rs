//! Streaming backup writer and reader, which hold at most one archive member in memory.
//!
//! The writer and the reader both build a [`Manifest`] from the members they process. The writer appends it
//! to the archive, and the reader checks it against its own.
//! [backup-format.md](../../../../docs/backup-format.md) specifies the format.

use std::io::{self, BufWriter, Read, Write};

use blake2::{Blake2b512, Digest as _};
use serde::de::DeserializeOwned;

use super::{
    manifest::{GroupManifest, Manifest},
    tar::{self, ReadError},
};

/// The name of the first archive member. The number is the format version.
const FIRST_NAME: &str = "quorate-backup-1.json";

/// A group's state is split into parts of at most this size.
pub(super) const PART_BYTES: usize = 1 << 20;

/// The kinds of archive members, in order of appearance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A [`Manifest`] without groups.
    Cluster,
    /// The [`GroupManifest`] for the state that follows, without its size and hash.
    Group,
    /// One part of the current group's state.
    State,
    /// The reason the current group's state is incomplete.
    Error,
    Manifest,
}

/// A summary of the archive members processed so far.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) manifest: Manifest,
    /// The total size of all states.
    pub(super) bytes: u64,
    /// The kind of the last member.
    pub(super) last: Option<Kind>,
    /// The running hash and part count of the current group's state.
    state: (Blake2b512, u64),
}

impl Contents {
    /// Returns the name that the next member must have if it is of this kind, or `None` if the kind is not
    /// allowed here. A group's directory is named after its position in the backup.
    fn next_name(&self, kind: Kind) -> Option<String> {
        let groups = self.manifest.groups.len();
        Some(match (self.last, kind) {
            (None, Kind::Cluster) => FIRST_NAME.to_owned(),
            (None | Some(Kind::Manifest), _) | (_, Kind::Cluster) => return None,
            (_, Kind::Group) => format!("{groups}/group.json"),
            (_, Kind::Manifest) => "manifest.json".to_owned(),
            (Some(Kind::Cluster | Kind::Error), _) => return None,
            (_, Kind::State) => format!("{}/state.{:08}", groups - 1, self.state.1),
            (_, Kind::Error) => format!("{}/error.txt", groups - 1),
        })
    }

    /// Adds an archive member to the summary. The content of a `Manifest` member is ignored.
    fn add(&mut self, kind: Kind, content: &[u8]) -> Result<(), ReadError> {
        let groups = &mut self.manifest.groups;
        let (hash, parts) = &mut self.state;
        match (kind, groups.last_mut()) {
            (Kind::State, Some(group)) => {
                hash.update(content);
                *parts += 1;
                group.bytes = group.bytes.saturating_add(content.len() as u64);
                self.bytes += content.len() as u64;
            }
            (Kind::Error, Some(group)) => group.error = Some(String::from_utf8_lossy(content).into_owned()),
            (_, Some(group)) => {
                let digits = std::mem::take(hash).finalize().into_iter().map(|byte| format!("{byte:02x}"));
                group.blake2b = digits.collect::<Vec<_>>().concat();
                *parts = 0;
            }
            (_, None) => {}
        }
        match kind {
            Kind::Cluster => self.manifest = parse(content)?,
            Kind::Group => groups.push(parse(content)?),
            Kind::Manifest => groups.sort_by_key(|group| group.id),
            Kind::State | Kind::Error => {}
        }
        self.last = Some(kind);
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(content: &[u8]) -> Result<T, ReadError> {
    serde_json::from_slice(content).map_err(|_| ReadError::CHANGED)
}

/// Reads and validates a backup's archive members.
pub(super) struct BackupReader<R> {
    input: R,
    pub(super) contents: Contents,
}

impl<R: Read> BackupReader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, contents: Contents::default() }
    }

    /// Returns the next member's kind, name and content. The content is unverified until the manifest has
    /// been read.
    pub(super) fn next(&mut self) -> Result<(Kind, String, Vec<u8>), ReadError> {
        let (name, content) = tar::read_member(&mut self.input)?;
        let mut kinds = [Kind::Cluster, Kind::Group, Kind::State, Kind::Error, Kind::Manifest].into_iter();
        let kind = kinds.find(|kind| self.contents.next_name(*kind).as_ref() == Some(&name));
        let kind = kind.ok_or(ReadError::Corrupt(match self.contents.last {
            None => "its format is unknown, possibly because a newer release wrote it",
            Some(_) => "its parts are not in the right order",
        }))?;
        self.contents.add(kind, &content)?;
        if kind == Kind::Manifest {
            if parse::<Manifest>(&content)? != self.contents.manifest {
                return Err(ReadError::CHANGED);
            }
            tar::read_end(&mut self.input, FIRST_NAME)?;
        }
        Ok((kind, name, content))
    }
}

/// An error while copying a backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    /// Writing the output failed.
    #[error(transparent)]
    Output(#[from] io::Error),
    /// Reading from the source failed. Another server may be able to provide the same data.
    #[error(transparent)]
    Source(#[from] ReadError),
}

/// Writes a backup, group by group.
pub(crate) struct BackupWriter<'a> {
    output: &'a mut dyn Write,
    contents: Contents,
    has_output_failed: bool,
}

impl<'a> BackupWriter<'a> {
    /// Starts a backup of the cluster described by `cluster`, a manifest without groups.
    pub(crate) fn begin(output: &'a mut dyn Write, cluster: &Manifest) -> io::Result<Self> {
        let mut backup = Self { output, contents: Contents::default(), has_output_failed: false };
        backup.put(Kind::Cluster, &serde_json::to_vec(cluster)?)?;
        Ok(backup)
    }

    /// Adds a group whose state is produced by `write`. If `write` fails for any reason other than an output
    /// error, the group is recorded as [missing](Manifest::missing).
    pub(crate) fn add_group(
        &mut self,
        group: &GroupManifest,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.put(Kind::Group, &serde_json::to_vec(group)?)?;
        let mut parts = BufWriter::with_capacity(PART_BYTES, &mut *self);
        let written = write(&mut parts).and_then(|()| parts.flush());
        // Discard the buffer. Dropping the `BufWriter` directly would flush it.
        drop(parts.into_parts());
        match written {
            Err(error) if !self.has_output_failed => self.put(Kind::Error, error.to_string().as_bytes()),
            written => written,
        }
    }

    /// Adds all groups from another server's backup stream.
    pub(crate) fn copy_groups(&mut self, from: impl Read) -> Result<(), CopyError> {
        let mut from = BackupReader::new(from);
        loop {
            match from.next()? {
                (Kind::Cluster, ..) => {}
                (Kind::Manifest, ..) => return Ok(()),
                (kind, _, content) => self.put(kind, &content)?,
            }
        }
    }

    /// Returns the manifest of the groups added so far.
    pub(crate) const fn manifest(&self) -> &Manifest {
        &self.contents.manifest
    }

    /// Completes the backup. Call this after adding all groups.
    pub(crate) fn finish(mut self) -> io::Result<Manifest> {
        self.put(Kind::Manifest, &[])?;
        tar::write_end(self.output).map(|()| self.contents.manifest)
    }

    fn put(&mut self, kind: Kind, content: &[u8]) -> io::Result<()> {
        let name = self.contents.next_name(kind).ok_or(io::ErrorKind::InvalidInput)?;
        self.contents.add(kind, content).map_err(io::Error::other)?;
        let manifest =
            (kind == Kind::Manifest).then(|| serde_json::to_vec_pretty(self.manifest())).transpose()?;
        tar::write_member(self.output, &name, manifest.as_deref().unwrap_or(content))
            .inspect_err(|_| self.has_output_failed = true)
    }
}

/// Stores each write as one part of the current group's state.
impl Write for BackupWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART_BYTES);
        self.put(Kind::State, &bytes[..taken]).map(|()| taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Copies a backup while verifying it. The manifest is written only if verification succeeds.
pub(crate) fn copy(from: impl Read, output: &mut dyn Write) -> Result<Manifest, CopyError> {
    let mut from = BackupReader::new(from);
    loop {
        let (kind, name, content) = from.next()?;
        tar::write_member(output, &name, &content)?;
        if kind == Kind::Manifest {
            tar::write_end(output)?;
            return Ok(from.contents.manifest);
        }
    }
}
