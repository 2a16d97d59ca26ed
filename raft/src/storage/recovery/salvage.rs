//! Reads what is left of a log that cannot be opened, for a [recovery of the cluster](crate::recovery).
//!
//! Such a log has **gaps**, of which no index says what they held: a segment is missing, or several pages in a row are
//! damaged. The frames between two gaps are replayed by themselves, like a log whose older segments were deleted. The
//! result is a **part**. It has consecutive entries of each group, as they were in the log at some time.

use std::{mem, path::Path, sync::Arc};

use super::{FIRST_SEQUENCE, Listing, open_any_size, replay::Replay, scan::Scan};
use crate::{
    env::{FileSystem, OpenMode},
    storage::{
        error::{Damage, OpenError},
        groups::Groups,
        options::OnDamage,
    },
};

/// What can be read of a log.
pub(in crate::storage) struct Salvaged {
    /// The id of the log.
    pub(in crate::storage) log: u64,
    /// Oldest first.
    pub(in crate::storage) parts: Vec<Groups>,
    /// Whether no gap follows the last part.
    pub(in crate::storage) is_end_known: bool,
    /// The damaged places, including the gaps inside of segments.
    pub(in crate::storage) damage: Vec<Damage>,
}

/// Reads the segments that belong to `log`, or else to the same log as the last one. Returns `None` if the id of the log
/// is unknown.
pub(in crate::storage) fn salvage(
    files: &dyn FileSystem,
    directory: &Path,
    listing: &Listing,
    log: Option<u64>,
) -> Option<Salvaged> {
    let mut damage = Vec::new();
    let open = |&sequence: &u64| open_any_size(files, directory, sequence, OpenMode::Read, &mut damage).ok();
    let mut segments: Vec<_> =
        listing.segments.iter().filter_map(open).map(|(segment, _)| Arc::new(segment)).collect();
    let log = log.or_else(|| Some(segments.last()?.header.log))?;
    segments.retain(|segment| segment.header.log == log);
    let (mut parts, mut groups, mut is_end_known) = (Vec::new(), Groups::new(FIRST_SEQUENCE), false);
    for (at, segment) in segments.iter().enumerate() {
        let next = segments.get(at + 1).filter(|next| next.sequence - 1 == segment.sequence);
        let mut resume = Some(segment.start);
        while let Some(offset) = resume.take() {
            let replay = Replay::new(&mut groups, &mut damage, segment, OnDamage::Repair).salvaging(offset);
            let end = match next {
                Some(next) => replay.sealed(next.header.previous_end).map(|()| None),
                None => replay.last(directory).map(|tail| Some(tail.end)),
            };
            let scan = Scan::new(segment, OnDamage::Repair);
            match end {
                Ok(None) => break,
                // The log seems to end early if the rest of the file is cut off, or cannot be read.
                Ok(Some(end)) => {
                    is_end_known =
                        listing.segments.last() == Some(&segment.sequence) && scan.at(end).remains().is_ok();
                }
                Err(OpenError::Damaged(gap)) if gap.path == segment.path => {
                    resume = scan.salvaging().at(gap.offset).find_frame().ok().flatten();
                    damage.push(gap);
                }
                Err(_) => {}
            }
            parts.push(mem::replace(&mut groups, Groups::new(FIRST_SEQUENCE)));
        }
    }
    Some(Salvaged { log, parts, is_end_known, damage })
}
