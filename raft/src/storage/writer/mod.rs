//! Writes the log for all groups, with one buffer, one write and one flush.

pub(crate) mod background;
mod confirmer;
pub(crate) mod free_space;
pub(crate) mod open_log;
pub(crate) mod segment_gc;
pub(crate) mod staged_frames;

use std::{collections::VecDeque, path::PathBuf, sync::Arc};

use slog::{debug, warn};

use super::{
    error::OpenError,
    format::{
        codec::{PAGE, round_up},
        frame::{self, FramePurpose},
        frame_metadata::FrameMetadata,
        index::{Index, Record},
        segment_header::{Header, Mark},
    },
    groups::{GroupLog, Groups},
    segment::{Segment, SpareFile},
    shared::Shared,
};
use crate::{
    consensus::{Entry, HardState, StorageError},
    group::GroupId,
};
use background::BackgroundWorker;
use segment_gc::SegmentGc;
use staged_frames::StagedFrames;

/// The last page of a segment. It is for the trailer, but when the disk is full, votes can still be written there.
pub(super) const RESERVE_BYTES: u64 = 4096;
/// The part of the reserve that is kept for the frame that closes or seals the segment.
pub(super) const SEAL_BYTES: u64 = 2 * frame::Head::BYTES as u64;

/// Writes the staged data of all groups.
pub(crate) struct LogWriter {
    pub(super) shared: Arc<Shared>,
    pub(super) background: BackgroundWorker,
    pub(super) staged: StagedFrames,
    pub(super) groups: Groups,
    /// The segments, oldest first. The last one is being written.
    pub(super) segments: VecDeque<Arc<Segment>>,
    pub(super) segment_gc: SegmentGc,
    /// Whether the last frame records that the log was closed.
    pub(super) is_closed: bool,
}

impl LogWriter {
    /// Makes sure that a frame of `bytes` fits into the current segment. If it does not fit, changes to the next segment.
    /// If the disk has no room for that, it is enough that the frame leaves `reserve` bytes free.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk has no room for another segment. In that case, the log has not
    /// changed.
    pub(super) fn reserve_space(&mut self, bytes: u64, reserve: u64) -> Result<(), StorageError> {
        let fits_reserve = |writer: &Self| reserve < RESERVE_BYTES && writer.staged.has_room(bytes, reserve);
        if self.staged.has_room_with_index(bytes)
            || (fits_reserve(self) && self.background.failure().is_some())
        {
            return Ok(());
        }
        match self.next_segment(bytes) {
            Err(StorageError::Full(_)) if fits_reserve(self) => Ok(()),
            changed => changed,
        }
    }

    /// Changes to another segment that has room for a frame of `bytes`.
    fn next_segment(&mut self, bytes: u64) -> Result<(), StorageError> {
        // Otherwise the next segment could be created in a directory that has taken the place of this log's.
        self.staged.segment().check_name().map_err(|error| self.shared.fail(error))?;
        let header = self.staged.segment().start;
        let size = bytes.saturating_add(header + Index::FRAME_BYTES + Record::USUAL_BYTES + RESERVE_BYTES);
        let prepared =
            self.background.take_spare(round_up(size, PAGE as u64)).map_err(OpenError::into_retryable)?;
        if let Err(error) = self.flush() {
            self.background.give_back(prepared);
            return Err(error);
        }
        self.rotate(prepared)
    }

    /// Changes to another segment. All data in the current one must be durable.
    fn rotate(&mut self, prepared: SpareFile) -> Result<(), StorageError> {
        let (old, previous_end) = (Arc::clone(self.staged.segment()), self.staged.end());
        debug_assert!(
            self.segments.back().is_some_and(|last| Arc::ptr_eq(last, &old)),
            "the newest segment is the one that is written"
        );
        let header = Header {
            log: self.shared.log,
            sequence: old.sequence.saturating_add(1),
            size: prepared.size,
            previous_end,
        };
        let path = match self.activate(&prepared, &header) {
            Ok(path) => path,
            Err(error) => {
                self.background.give_back(prepared);
                return Err(error);
            }
        };
        let segment = Arc::new(Segment::new(path, prepared.file, header));
        self.seal()?;
        self.segments.push_back(Arc::clone(&segment));
        self.staged.switch_to(segment);
        self.plan_gc();
        Ok(())
    }

    /// Turns a spare file into the next segment, and returns its new path. The segment and its name are durable when
    /// this function returns.
    fn activate(&self, spare: &SpareFile, header: &Header) -> Result<PathBuf, StorageError> {
        let Shared { files, directory, .. } = &*self.shared;
        let postpone_or_fail = |error| self.shared.postpone_or_fail(error);
        spare.write_header(header).map_err(postpone_or_fail)?;
        spare.sync().map_err(|error| self.shared.fail(error))?;
        let path = spare.rename(&**files, directory, header.sequence).map_err(postpone_or_fail)?;
        self.shared.sync_directory()?;
        Ok(path)
    }

    /// Records in the old segment that another one follows. From now on, recovery treats it as damage if the next
    /// segment is missing.
    fn seal(&mut self) -> Result<(), StorageError> {
        if !self.staged.has_room(frame::Head::BYTES as u64, 0) {
            return Ok(());
        }
        self.staged.put_without_entries(GroupId::MAIN, self.main_hard_state(), FramePurpose::Seal, None);
        let written = self.staged.write();
        self.staged.forget();
        match written {
            // The log is complete without the seal. Only a loss of the next segment could go unnoticed.
            Err(error) if error.is_shortage() => {
                debug!(self.shared.logger, "cannot seal the old segment: {error}");
                Ok(())
            }
            written => {
                Ok(written.and_then(|()| self.staged.sync()).map_err(|error| self.shared.fail(error))?)
            }
        }
    }

    /// Returns the main group's hard state, which frames without a group repeat.
    fn main_hard_state(&self) -> HardState {
        self.groups.get(GroupId::MAIN).map(|log| log.state.read().hard_state).unwrap_or_default()
    }

    /// Writes the staged frames, makes them durable, and publishes them to readers.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk had no room for the whole buffer. The buffer is kept, and the next
    /// flush writes it to the same place again. After any other error, the log has failed for good.
    pub(super) fn flush(&mut self) -> Result<(), StorageError> {
        if self.staged.is_empty() {
            return Ok(());
        }
        self.is_closed = false;
        let was_half_full = self.staged.is_half_full();
        self.staged.write().map_err(|error| self.shared.postpone_or_fail(error))?;
        let published = self.staged.sync().and_then(|()| self.staged.publish(&mut self.groups));
        let cut = published.map_err(|error| self.shared.fail(error))?;
        self.retire_segments();
        for log in cut.into_iter().filter_map(|group| self.groups.get(group)) {
            let current = log.state.read().mark.snapshot.index;
            self.background.remove_snapshots(log.id, log.take_older_snapshots(current));
        }
        if self.staged.is_half_full() && !was_half_full {
            self.background.request_spare();
        }
        Ok(())
    }

    /// Records that the last write is durable, unless that is known already.
    pub(super) fn confirm(&mut self) -> Result<(), StorageError> {
        if !self.staged.is_empty() || !self.staged.needs_confirmation() {
            return self.flush();
        }
        self.staged.confirm_all();
        self.staged.write().map_err(|error| self.shared.postpone_or_fail(error))?;
        self.staged.sync().map_err(|error| self.shared.fail(error))?;
        self.confirm_in_header()
    }

    /// Records in the segment's header how far the log is durable. The next flush makes that durable too.
    fn confirm_in_header(&self) -> Result<(), StorageError> {
        self.staged.confirm_in_header().map_err(|error| self.shared.postpone_or_fail(error))
    }

    /// Hands the segments that the log no longer needs to the background worker.
    fn retire_segments(&mut self) {
        let first = self.groups.first_segment();
        let needed = self.segments.iter().position(|segment| segment.sequence >= first);
        let count = needed.unwrap_or(self.segments.len().saturating_sub(1));
        if count > 0 {
            debug_assert!(count < self.segments.len(), "the segment that is written is never removed");
            self.background.retire(self.segments.drain(..count).collect());
        }
    }

    /// Writes a single frame and makes it durable.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk is full. In that case, the log has not changed. After any other
    /// error, it has failed for good.
    pub(super) fn write_single_frame(
        &mut self,
        group: GroupId,
        hard_state: HardState,
        metadata: Option<FrameMetadata>,
        entries: &[Entry],
        purpose: impl FnOnce(&Self) -> FramePurpose,
    ) -> Result<(), StorageError> {
        self.flush()?;
        let bytes = frame::frame_bytes(FramePurpose::Gc(Mark::default()), metadata.as_ref(), entries.iter());
        self.reserve_space(
            bytes.unwrap_or(u64::MAX),
            if entries.is_empty() { SEAL_BYTES } else { RESERVE_BYTES },
        )?;
        debug_assert!(
            self.staged.is_empty(),
            "a single frame shares its write with no other, because it may be discarded"
        );
        let purpose = purpose(self);
        self.staged.put(group, hard_state, purpose, metadata, entries.iter());
        let flushed = self.flush();
        if let Err(StorageError::Full(_)) = flushed {
            // This is the only frame of which a part may be in the file. The next frame overwrites its head, so the
            // rest has no effect.
            self.staged.forget();
        }
        flushed
    }

    /// Makes the snapshot in `mark` the current one, and removes the entries up to its base.
    pub(super) fn write_compaction(
        &mut self,
        log: &GroupLog,
        hard_state: HardState,
        metadata: FrameMetadata,
        mark: Mark,
    ) -> Result<(), StorageError> {
        self.write_single_frame(log.id, hard_state, Some(metadata), &[], |writer| {
            let (base, need) = {
                let state = log.state.read();
                // The garbage collection of segments, or a repair, may have moved the beginning of the log further than
                // this in the meantime.
                let base = if state.base().index > mark.base.index { state.base() } else { mark.base };
                (base, state.first_needed(base.index, writer.staged.segment().sequence))
            };
            FramePurpose::Compact(Mark {
                base,
                first_segment: writer.groups.first_needed_with(log, need),
                ..mark
            })
        })
    }
}

impl Drop for LogWriter {
    /// Records that the log was closed cleanly. Without this record, recovery could not tell damage to the last write
    /// from a write that was cut off by a crash.
    fn drop(&mut self) {
        if self.is_closed || self.shared.has_failed() || self.staged.is_half_written() {
            return;
        }
        self.staged.forget();
        if self.staged.has_room(frame::Head::BYTES as u64, frame::Head::BYTES as u64) {
            self.staged.put_without_entries(GroupId::MAIN, self.main_hard_state(), FramePurpose::Close, None);
            let closed = self.staged.write().and_then(|()| self.staged.sync());
            if let Err(error) = closed.and_then(|()| self.staged.confirm_in_header()) {
                warn!(
                    self.shared.logger,
                    "the log could not be closed cleanly, so the next start will check it as after a crash: {error}"
                );
            }
        }
    }
}
