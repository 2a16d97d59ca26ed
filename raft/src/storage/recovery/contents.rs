//! Lists every entry of a log with its place, so that the simulator can aim its damage, and knows which copies are left.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use super::{Listing, recover};
use crate::{
    consensus::{EntryId, HardState, LogIndex},
    env::{FileSystem, OpenMode},
    group::GroupId,
    storage::{error::OpenError, log_state::LogState, options::OnDamage},
};

/// What a server would find in its log if it started now.
#[derive(Clone, Debug)]
pub struct LogContents {
    /// The groups.
    pub groups: BTreeMap<GroupId, GroupContents>,
    /// The segment of each invalid frame or header.
    pub invalid: Vec<PathBuf>,
    /// The last segment, and the end of its last frame.
    pub end: (PathBuf, u64),
}

/// One group in [`LogContents`].
#[derive(Clone, Debug)]
pub struct GroupContents {
    /// The term, the vote and the commit index.
    pub hard_state: HardState,
    /// The last entry of the current snapshot, or [`EntryId::ZERO`].
    pub snapshot: EntryId,
    /// Whether that snapshot cannot be read.
    pub is_snapshot_damaged: bool,
    /// The entry before the first one in the log.
    pub base: EntryId,
    /// The entries, in order.
    pub entries: Vec<StoredEntry>,
    /// The damaged entries in a last write that nothing has confirmed.
    pub unconfirmed: Vec<LogIndex>,
}

/// One entry in [`GroupContents`].
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// Its index and its term.
    pub id: EntryId,
    /// Its segment and its bytes there, or `None` if it is damaged.
    pub place: Option<(PathBuf, Range<u64>)>,
}

impl LogContents {
    /// Reads the log in `directory` without changing it.
    ///
    /// # Errors
    /// Returns the error with which a server would fail to open the log.
    pub fn read(files: &dyn FileSystem, directory: &Path) -> Result<Self, OpenError> {
        let listing = Listing::read(files, directory)?;
        let found = recover(files, directory, &listing, OpenMode::Read, OnDamage::Repair)?;
        let last = found.segments.back().map(|segment| segment.path.clone()).unwrap_or_default();
        Ok(Self {
            groups: found.groups.iter().map(|log| (log.id, GroupContents::of(&log.state.read()))).collect(),
            invalid: found.damage.into_iter().map(|damage| damage.path).collect(),
            end: (last, found.tail.end),
        })
    }
}

impl GroupContents {
    fn of(state: &LogState) -> Self {
        let entry = |index| {
            let place = state.positions(index).map(|(segment, positions)| {
                (segment.path.clone(), positions[0].offset()..positions[0].end())
            });
            Some(StoredEntry { id: EntryId { index, term: state.term(index).ok()? }, place })
        };
        Self {
            hard_state: state.hard_state,
            snapshot: state.mark.snapshot,
            is_snapshot_damaged: state.is_snapshot_damaged(),
            base: state.base(),
            entries: (state.base().index.next().0..).map(LogIndex).map_while(entry).collect(),
            unconfirmed: state
                .damaged_entries()
                .filter_map(|(index, is_so)| is_so.then_some(index))
                .collect(),
        }
    }
}
