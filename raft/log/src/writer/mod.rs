//! The log writer, which batches all groups into one buffer, one write and one fsync.

pub(crate) mod background;
pub(crate) mod free_space;
pub(crate) mod open_log;
pub(crate) mod segment_gc;
pub(crate) mod staged_write;

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc};

use slog::{debug, warn};

use super::{
    error::OpenError,
    format::{
        codec::{PAGE, decode, encode},
        record::{Change, Frame, GroupFrame, LogStart, WriteSize},
    },
    groups::{GroupLog, Groups},
    options::DiskOptions,
    segment::{Header, Segment, SpareFile, Zones},
    shared::Shared,
};
use crate::consensus::{Entry, HardState, StorageError};
use background::BackgroundWorker;
use segment_gc::SegmentGc;
use staged_write::{Reserve, StagedWrite, fits};

/// Writes the staged data of all groups.
pub(crate) struct LogWriter {
    pub(super) shared: Arc<Shared>,
    pub(super) background: BackgroundWorker,
    pub(super) staged: StagedWrite,
    pub(super) groups: Groups,
    /// The segments not yet released by the last record, oldest first. The last one is the active segment.
    pub(super) segments: VecDeque<Arc<Segment>>,
    pub(super) segment_gc: SegmentGc,
    /// Whether the last write has no entries, and so needs no confirming write.
    pub(super) is_confirmed: bool,
    /// Whether the last write records that the log was closed.
    pub(super) is_closed: bool,
}

pub(super) fn invalid(what: impl Into<String>) -> StorageError {
    io::Error::new(io::ErrorKind::InvalidInput, what.into()).into()
}

pub(super) fn require(holds: bool, otherwise: &str) -> Result<(), StorageError> {
    if holds { Ok(()) } else { Err(invalid(otherwise)) }
}

impl LogWriter {
    /// Stages a group frame with `entries`, rotating to a new segment if it does not fit in the current one.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk has no room for another segment. In that case, nothing was
    /// staged.
    pub(super) fn stage<'a>(
        &mut self,
        frame: GroupFrame,
        entries: impl Iterator<Item = &'a Entry> + Clone,
    ) -> Result<(), StorageError> {
        if let Some(start) = frame.start().filter(|start| decode::<LogStart>(&encode(start)).is_none()) {
            return Err(invalid(format!("invalid membership: {}", start.membership)));
        }
        let frame = frame.with(entries.clone()).ok_or_else(|| invalid("an entry is larger than 4 GiB"))?;
        self.stage_frame(Frame::Group(frame), entries)
    }

    /// Like [`stage`](Self::stage), but for any kind of frame. `frame` must already describe `entries`.
    pub(super) fn stage_frame<'a>(
        &mut self,
        frame: Frame,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Result<(), StorageError> {
        let size = frame.size();
        let fits_reserve =
            |writer: &Self| size.entries == 0 && writer.staged.has_room(size, Reserve::ToConfirm);
        let uses_reserve = fits_reserve(self) && self.background.failure().is_some();
        if !uses_reserve && !self.staged.has_room(size, Reserve::ToVote) {
            match self.next_segment(size) {
                Err(StorageError::Full(_)) if fits_reserve(self) => {}
                changed => changed?,
            }
        }
        self.staged.put(frame, size, entries);
        Ok(())
    }

    /// Rotates to a new segment with room for a frame of `size`.
    pub(super) fn next_segment(&mut self, size: WriteSize) -> Result<(), StorageError> {
        // If the log directory has been replaced, do not create the next segment in the replacement.
        self.staged.segment().check_name().map_err(|error| self.shared.fail(error))?;
        let sizes = std::iter::successors(Some(self.background.segment_bytes()), |bytes| {
            Some((bytes + bytes / 8).next_multiple_of(PAGE))
                .filter(|bytes| *bytes <= DiskOptions::SEGMENT_BYTES_MAX)
        });
        let mut sizes = sizes
            .filter(|bytes| fits(Zones::of(*bytes), Zones::of(*bytes).first_write(), size, Reserve::ToVote));
        let bytes =
            sizes.next().ok_or_else(|| invalid("the entry batch exceeds the maximum segment size"))?;
        let spare = self.background.take_spare(bytes).map_err(OpenError::into_retryable)?;
        let activated = self.flush().and_then(|()| {
            let sequence = self.staged.segment().sequence().saturating_add(1);
            let header =
                Header { log: self.shared.log, sequence, size: spare.size, previous_end: self.staged.end() };
            Ok((self.activate(&spare, &header)?, header))
        });
        let segment = match activated {
            Ok((path, header)) => Arc::new(Segment::new(path, spare.file, header)),
            Err(error) => {
                self.background.give_back(spare);
                return Err(error);
            }
        };
        // The seal lets recovery detect that the next segment is missing. The log is otherwise complete
        // without it.
        match self.write_last(Frame::Seal, Reserve::Nothing) {
            Err(StorageError::Full(error)) => {
                debug!(self.shared.logger, "cannot seal the old segment: {error}");
            }
            sealed => sealed?,
        }
        self.segments.push_back(Arc::clone(&segment));
        self.staged = StagedWrite::new(segment.zones().first_write(), segment);
        self.plan_gc();
        Ok(())
    }

    /// Turns a spare file into the next segment, and returns its new path. The segment and its name are
    /// durable when this function returns.
    fn activate(&self, spare: &SpareFile, header: &Header) -> Result<PathBuf, StorageError> {
        let Shared { files, directory, .. } = &*self.shared;
        let postpone_or_fail = |error| self.shared.postpone_or_fail(error);
        spare.write_header(header).map_err(postpone_or_fail)?;
        spare.sync().map_err(|error| self.shared.fail(error))?;
        let path = spare.rename(&**files, directory, header.sequence).map_err(postpone_or_fail)?;
        self.shared.sync_directory()?;
        Ok(path)
    }

    /// Writes a seal or close frame, if there is room for it. There must be no staged frames.
    fn write_last(&mut self, frame: Frame, reserve: Reserve) -> Result<(), StorageError> {
        let size = frame.size();
        if !self.staged.has_room(size, reserve) {
            return Ok(());
        }
        self.staged.put(frame, size, std::iter::empty());
        // Do not release any segment with this write, because recovery might never read its record.
        self.write(self.first_segment()).inspect_err(|_| self.staged.forget())
    }

    /// Returns the oldest segment that the log needs, according to its last record.
    fn first_segment(&self) -> u64 {
        self.segments.front().unwrap_or(self.staged.segment()).sequence()
    }

    /// Returns the oldest segment that the log needs now.
    fn first_needed(&self) -> u64 {
        self.groups.first_needed(self.staged.segment().sequence())
    }

    /// Writes the staged frames, makes them durable, and publishes them to readers.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk is full. The frames stay staged, and the next flush retries
    /// at the same offset. Any other error is fatal to the log.
    pub(super) fn flush(&mut self) -> Result<(), StorageError> {
        if self.staged.is_empty() { Ok(()) } else { self.write(self.first_needed()) }
    }

    /// Performs one write and one fsync, then frees the segments before `first_segment`.
    ///
    /// A segment is never released by the write that made it obsolete, only by a later one. So if a crash
    /// tears the write that copied the segment's live data, the original still exists.
    fn write(&mut self, first_segment: u64) -> Result<(), StorageError> {
        self.is_closed = false;
        let was_half_full = self.staged.is_half_full();
        let size = self.staged.write(first_segment).map_err(|error| self.shared.postpone_or_fail(error))?;
        let published =
            self.staged.segment().sync().and_then(|()| self.staged.publish(size, &mut self.groups));
        let compacted = published.map_err(|error| self.shared.fail(error))?;
        self.is_confirmed = size.entries == 0;
        let obsolete = self.segments.partition_point(|segment| segment.sequence() < first_segment);
        self.background.retire(self.segments.drain(..obsolete).collect());
        for log in compacted.into_iter().filter_map(|group| self.groups.get(group)) {
            let current = log.state.read().start.snapshot.index;
            self.background.remove_snapshots(log.id, log.take_older_snapshots(current));
        }
        if self.staged.is_half_full() && !was_half_full {
            self.background.request_spare();
        }
        Ok(())
    }

    /// Writes an empty record if that would confirm entries or release segments. If the disk is full, this is
    /// left to a later write.
    pub(super) fn confirm(&mut self) -> Result<(), StorageError> {
        let is_useful = !self.is_confirmed || self.first_needed() > self.first_segment();
        if !is_useful
            || !self.staged.is_empty()
            || !self.staged.has_room(WriteSize::default(), Reserve::ToSeal)
        {
            return Ok(());
        }
        match self.write(self.first_needed()) {
            Err(StorageError::Full(_)) => Ok(()),
            written => written,
        }
    }

    /// Persists the frame staged by the `stage` callback in a write of its own, and confirms it.
    ///
    /// # Errors
    /// Returns [`StorageError::Full`] if the disk is full. The frame then has no effect, unless a crash
    /// follows immediately. Any other write error is fatal to the log.
    pub(super) fn write_alone(
        &mut self,
        stage: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.flush()?;
        stage(self)?;
        self.staged.make_atomic();
        self.flush().inspect_err(|_| self.staged.forget())?;
        self.confirm()
    }

    /// Makes the snapshot in `start` the current one, and removes the entries up to its base.
    pub(super) fn write_compaction(
        &mut self,
        log: &GroupLog,
        hard_state: HardState,
        mut start: LogStart,
    ) -> Result<(), StorageError> {
        self.write_alone(|writer| {
            // Segment garbage collection or a repair may have advanced the log's base in the meantime.
            start.base = std::cmp::max_by_key(log.state.read().base(), start.base, |base| base.index);
            writer.stage(GroupFrame::new(log.id, hard_state, Change::Compact(start)), std::iter::empty())
        })
    }
}

impl Drop for LogWriter {
    /// Records that the log was closed cleanly, which also confirms the last write.
    fn drop(&mut self) {
        if self.is_closed || self.shared.has_failed() {
            return;
        }
        self.staged.forget();
        if let Err(error) = self.write_last(Frame::Close, Reserve::ToSeal) {
            warn!(
                self.shared.logger,
                "cannot close the log cleanly ({error}); the next start will run crash recovery"
            );
        }
    }
}
