//! Replays the frames of segments. An invalid frame is replayed from its record in an [index](crate::storage::format::index).

use std::{path::Path, sync::Arc};

use super::scan::{Remains, Scan};
use crate::storage::{
    error::{Damage, IoContext, OpenError},
    format::{
        codec::{PAGE, round_up},
        file_names::FileName,
        frame::{FrameContents, FramePurpose, Head},
        frame_metadata::FrameMetadata,
        index::{Record, Unindexed},
    },
    groups::{DurableFrame, Groups},
    log_state::Position,
    options::OnDamage,
    segment::Segment,
};

/// The end of the log, where the writer continues.
pub(crate) struct Tail {
    /// The end of the last frame.
    pub(crate) end: u64,
    /// The end of the frames that are known to have been durable.
    pub(crate) confirmed: u64,
    /// Whether a trailer confirms and describes all frames.
    pub(crate) is_confirmed: bool,
    /// The bytes before `end` that may not be durable, with their offsets. They have to be written again. If a flush failed
    /// before the crash, the kernel may consider them written although they never reached the disk.
    pub(crate) unsynced: Vec<(u64, Vec<u8>)>,
    pub(crate) rest: Rest,
    pub(crate) unindexed: Unindexed,
    /// Whether the last frame records that the log was closed.
    pub(crate) is_closed: bool,
}

/// What the writer must do with the bytes after the last frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rest {
    /// It simply continues there.
    Free,
    /// From the first offset to the second, they are left of a write that was cut off. It must overwrite them, because they could later be
    /// mistaken for valid frames.
    Torn(u64, u64),
    /// It must leave them alone up to this offset. The last page is damaged, and only the trailer says what it held.
    Kept(u64),
    /// It must continue in the next segment. A write was cut off, but overwriting its rest would erase a trailer that is needed.
    TornAndKept,
}

/// The replay of one segment.
pub(super) struct Replay<'a> {
    groups: &'a mut Groups,
    /// Receives the damaged frames.
    damage: &'a mut Vec<Damage>,
    segment: &'a Arc<Segment>,
    on_damage: OnDamage,
    scan: Scan<'a>,
    unindexed: Unindexed,
    /// The end of the frames that are known to have been durable.
    confirmed: u64,
    /// The end of the last invalid frame, or 0.
    invalid_end: u64,
    /// The purpose of the last frame that is no index.
    last: Option<FramePurpose>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        groups: &'a mut Groups,
        damage: &'a mut Vec<Damage>,
        segment: &'a Arc<Segment>,
        on_damage: OnDamage,
    ) -> Self {
        let (scan, unindexed) = (Scan::new(segment, on_damage), Unindexed::new(segment.start));
        Self {
            groups,
            damage,
            segment,
            on_damage,
            scan,
            unindexed,
            confirmed: segment.start,
            invalid_end: 0,
            last: None,
        }
    }

    /// Begins with the frame at `offset`, for a [salvage](super::salvage).
    pub(super) fn salvaging(self, offset: u64) -> Self {
        Self { scan: self.scan.salvaging().at(offset), unindexed: Unindexed::new(offset), ..self }
    }

    /// Replays a segment that has a successor. The writer starts that only when everything up to `end` is durable.
    ///
    /// The seal may be missing. If its flush failed, a later process may still have found it in the kernel's cache, and
    /// continued the log.
    pub(super) fn sealed(mut self, end: u64) -> Result<(), OpenError> {
        self.confirmed = end;
        self.replay_valid(end)?;
        while self.scan.offset() < end && self.replay_invalid(end)? {
            self.replay_valid(end)?;
        }
        Ok(())
    }

    /// Replays the last segment.
    pub(super) fn last(mut self, directory: &Path) -> Result<Tail, OpenError> {
        let (segment, path) = (self.segment, &self.segment.path);
        self.replay_valid(segment.size)?;
        let mut remains = self.scan.remains().context("read", path)?;
        self.confirmed = self.confirmed.max(remains.durable);
        // If a trailer describes an invalid frame that nothing has confirmed, a crash has cut it off, or it was damaged
        // after it was acknowledged. Only the other servers can tell.
        let end = self.confirmed.max(if self.on_damage == OnDamage::Repair { remains.described } else { 0 });
        while self.scan.offset() < end
            && self.last != Some(FramePurpose::Seal)
            && self.replay_invalid(segment.size)?
        {
            self.replay_valid(segment.size)?;
        }
        if self.last == Some(FramePurpose::Seal) {
            let next = FileName::Segment(segment.sequence.saturating_add(1)).path(directory);
            return Err(Damage::new(&next, 0, "the last segment is missing").into());
        }
        if self.invalid_end > 0 {
            remains = self.scan.remains().context("read", path)?;
        }
        let (end, rest) = (self.scan.offset(), self.rest(remains));
        // The header has the only confirmation that outlasts the end of the log.
        if remains.trailer_end == 0
            && self.damage.iter().any(|place| place.offset == 0 && place.path == *path)
        {
            let what = "the header is damaged, and nothing else shows that the log ends here";
            return Err(Damage::new(path, end, what).into());
        }
        let confirmed = self.confirmed.clamp(segment.start, end);
        let is_described = remains.described == end || end == segment.start;
        let is_confirmed = confirmed == end && is_described && !matches!(rest, Rest::Torn(..));
        let unsynced = self.scan.read(confirmed).context("read", path)?;
        let (unindexed, is_closed) = (self.unindexed, self.last == Some(FramePurpose::Close));
        Ok(Tail { end, confirmed, is_confirmed, unsynced, rest, unindexed, is_closed })
    }

    fn rest(&self, remains: Remains) -> Rest {
        let (end, page) = (self.scan.offset(), PAGE as u64);
        let used = round_up(remains.frames_end.max(remains.trailer_end), page).min(self.segment.size);
        let is_torn = remains.frames_end > 0 || remains.described > end;
        let needs_trailer = self.invalid_end > self.confirmed.min(end / page * page) && used > end;
        match (is_torn, needs_trailer) {
            (false, false) => Rest::Free,
            // A page that cannot be read can only be written as a whole.
            (true, false) => {
                Rest::Torn(if self.scan.is_unreadable(end) { end / page * page } else { end }, used)
            }
            (false, true) => Rest::Kept(used),
            (true, true) => Rest::TornAndKept,
        }
    }

    /// Replays frames until one is invalid, does not end at or before `limit`, or seals the segment.
    fn replay_valid(&mut self, limit: u64) -> Result<(), OpenError> {
        while self.last != Some(FramePurpose::Seal) {
            let start = self.scan.offset();
            let Some(head) = self.scan.next(limit).context("read", &self.segment.path)? else { break };
            let Head { group, hard_state, purpose, durable, .. } = head;
            self.confirmed = self.confirmed.max(durable);
            let metadata = self.scan.take_metadata();
            self.apply(start, FrameContents { group, hard_state, purpose, metadata: metadata.as_ref() })?;
        }
        Ok(())
    }

    /// Replays the next frame, which is invalid, from its record. Returns `false` if the log ends before it.
    fn replay_invalid(&mut self, limit: u64) -> Result<bool, OpenError> {
        let (start, path) = (self.scan.offset(), &self.segment.path);
        let is_confirmed = start < self.confirmed;
        let record = self.scan.find_record(limit).context("read", path)?;
        // If a crash has cut off the seal, the log continues in this segment.
        let Some(record) = record.filter(|record| is_confirmed || record.purpose != FramePurpose::Seal)
        else {
            let what = format!("acknowledged data up to offset {} is missing", self.confirmed);
            return if is_confirmed { Err(Damage::new(path, start, what).into()) } else { Ok(false) };
        };
        self.scan.salvage(&record).context("read", path)?;
        let Record { group, hard_state, purpose, metadata, .. } = record;
        let damaged = self.scan.entries().iter().filter(|entry| entry.position == Position::DAMAGED);
        let damaged: Vec<_> = damaged.map(|entry| entry.id.index).collect();
        let what = match damaged[..] {
            [] => "a frame does not match its checksum, but no entry is affected".to_owned(),
            [index] => format!("entry {index} of {group} does not match its checksum"),
            [first, .., last] => format!("entries {first} to {last} of {group} do not match their checksums"),
        };
        let damage = Damage::new(path, start, what);
        if !damaged.is_empty() && self.on_damage == OnDamage::Refuse {
            return Err(damage.into());
        }
        self.apply(start, FrameContents { group, hard_state, purpose, metadata: metadata.as_ref() })?;
        if !is_confirmed
            && purpose != FramePurpose::Repair
            && let (Some(log), Some(first), Some(last)) =
                (self.groups.get(group), damaged.first(), damaged.last())
        {
            log.state.write().mark_unconfirmed(*first, *last);
        }
        if purpose != FramePurpose::Trailer {
            self.damage.push(damage);
        }
        self.invalid_end = self.scan.offset();
        Ok(true)
    }

    /// Applies the frame at `start`, which the scan has just read.
    fn apply(&mut self, start: u64, frame: FrameContents<'_>) -> Result<(), OpenError> {
        let entries = self.scan.entries();
        self.unindexed.push(self.scan.offset(), &frame, entries.iter().map(|entry| entry.id));
        let FrameContents { group, hard_state, purpose, metadata } = frame;
        if let FramePurpose::Index | FramePurpose::Trailer = purpose {
            if let Some(FrameMetadata::Index(index)) = metadata {
                self.unindexed.remove_before(index.end);
            }
            return Ok(());
        }
        self.last = Some(purpose);
        let frame = DurableFrame { group, hard_state, purpose, metadata: metadata.cloned(), entries };
        Ok(self
            .groups
            .apply(frame, self.segment)
            .map_err(|what| Damage::new(&self.segment.path, start, what))?)
    }
}
