//! Lists the location of every log entry, so that the simulator can inject targeted corruption and track
//! which copies remain intact.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use super::recovery::{Listing, ReadOptions, Replay};
use crate::{
    consensus::{EntryId, LogIndex},
    env::FileSystem,
    error::OpenError,
    group::GroupId,
    groups::GroupLog,
    inspect::GroupReport,
    options::OnCorruption,
};

/// The log contents that a server would recover if it started now.
#[derive(Clone, Debug)]
pub struct LogContents {
    /// The contents of each group.
    pub groups: BTreeMap<GroupId, GroupContents>,
    /// Whether one copy of a header or record is lost.
    pub has_lost_copies: bool,
    /// The last segment, and the end of its last write in the index zone and in the data zone.
    pub end: (PathBuf, [u64; 2]),
}

/// One group in [`LogContents`].
#[derive(Clone, Debug)]
pub struct GroupContents {
    /// The group's inspection report.
    pub report: GroupReport,
    /// The entries, in order.
    pub entries: Vec<StoredEntry>,
}

/// One entry in [`GroupContents`].
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// The entry's index and term.
    pub id: EntryId,
    /// The entry's segment file and byte range, or `None` if the entry is corrupt.
    pub place: Option<(PathBuf, Range<u64>)>,
}

impl LogContents {
    /// Reads the log in `directory` without changing it.
    ///
    /// # Errors
    /// Returns the error that a server would get when opening the log.
    pub fn read(files: &dyn FileSystem, directory: &Path) -> Result<Self, OpenError> {
        let listing = Listing::read(files, directory)?;
        let mut found = Replay::read(files, &listing, ReadOptions::READ_ONLY, &mut |_, _| {})?;
        found.check(files, directory, OnCorruption::Repair)?;
        Ok(Self {
            groups: found.groups.iter().map(|log| (log.id, GroupContents::of(log))).collect(),
            has_lost_copies: found.needed().any(|findings| findings.has_lost_copies),
            end: found.end().map(|(last, end)| (last.segment.path.clone(), end.both())).unwrap_or_default(),
        })
    }
}

impl GroupContents {
    fn of(log: &GroupLog) -> Self {
        let report = GroupReport::of(log);
        let state = log.state.read();
        let entry = |index| {
            let place = if state.corrupt.contains_key(&index) { None } else { state.place(index) };
            let place =
                place.map(|(segment, position)| (segment.path.clone(), position.offset()..position.end()));
            Some(StoredEntry { id: EntryId { index, term: state.term(index).ok()? }, place })
        };
        Self { entries: (report.first.0..).map(LogIndex).map_while(entry).collect(), report }
    }
}
