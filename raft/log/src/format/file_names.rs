//! File names in a log directory.

use std::path::{Path, PathBuf};

use crate::{consensus::EntryId, group::GroupId};

/// The parsed name of a file in a log directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FileName {
    /// A segment and its sequence number.
    Segment(u64),
    /// A preallocated spare file that can become a segment. Its number is unique among spare files.
    Spare(u64),
    /// A snapshot of a group's state machine, and the last entry that it contains.
    Snapshot(GroupId, EntryId),
    /// A temporary file that was incomplete when the process exited. It can be removed.
    Unfinished,
}

impl FileName {
    /// Returns the type of the file at `path`. Returns `None` for the lock, and for files that are not part
    /// of the log.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        if let Some(stem) = name.strip_suffix(".tmp") {
            let stem = stem.split_once('.').map_or(stem, |(stem, _)| stem);
            return Self::parse(stem).map(|_| Self::Unfinished);
        }
        Self::parse(name)
    }

    fn parse(name: &str) -> Option<Self> {
        let (kind, numbers) = name.split_once('-')?;
        // Bound the number, so that incrementing it can never overflow.
        let count = || number(numbers).filter(|count| *count < 1 << 63);
        match kind {
            "segment" => Some(Self::Segment(count()?)),
            "spare" => Some(Self::Spare(count()?)),
            "snapshot" => {
                let (group, (index, term)) =
                    numbers.split_once('-').and_then(|(group, rest)| Some((group, rest.split_once('-')?)))?;
                let group = GroupId(number(group)?.try_into().ok()?);
                Some(Self::Snapshot(group, EntryId::new(number(term)?, number(index)?)))
            }
            _ => None,
        }
    }

    /// Returns the path of the file.
    pub(crate) fn path(self, directory: &Path) -> PathBuf {
        directory.join(match self {
            Self::Segment(sequence) => format!("segment-{sequence:016}"),
            Self::Spare(number) => format!("spare-{number:016}"),
            Self::Snapshot(group, EntryId { index, term }) => {
                format!("snapshot-{:010}-{:020}-{:020}", group.0, index.0, term.0)
            }
            Self::Unfinished => "unfinished.tmp".to_owned(),
        })
    }
}

fn number(digits: &str) -> Option<u64> {
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// Returns the temporary path of a file that will be renamed to `path` when it is complete.
pub(crate) fn unfinished(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// Like [`unfinished`], for a file that may have several concurrent writers. Each needs a unique `number`.
pub(crate) fn unfinished_copy(path: &Path, number: u64) -> PathBuf {
    path.with_extension(format!("{number}.tmp"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_foreign_names_are_ignored() {
        let directory = Path::new("log");
        let last = EntryId::new(3, 1 << 60);
        let snapshots = [GroupId::DEFAULT, GroupId(u32::MAX)].map(|group| FileName::Snapshot(group, last));
        for name in [FileName::Segment(7), FileName::Spare(1 << 62)].into_iter().chain(snapshots) {
            let path = name.path(directory);
            assert_eq!(FileName::of(&path), Some(name));
            assert_eq!(FileName::of(&unfinished(&path)), Some(FileName::Unfinished));
            assert_eq!(FileName::of(&unfinished_copy(&path, 3)), Some(FileName::Unfinished));
        }
        for other in [
            "lock",
            "segment-",
            "segment-+1",
            "spare-18446744073709551615",
            "segment-99999999999999999999",
            "notes.tmp",
            "a-1-2",
            "snapshot-1",
            "snapshot-1-2",
            "snapshot-1-2-3-4",
        ] {
            assert_eq!(FileName::of(Path::new(other)), None, "{other}");
        }
    }
}
