//! Scans the writes of one segment in order.
//!
//! At each position, the walk looks at the next **slot** in both zones. A record in either one is another
//! write, and a lost copy is restored from the other. Otherwise, [`tail`](super::tail) decides whether the log
//! ends there or has a gap.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use super::{
    tail::{Evidence, PreviousHeads, SlotKind, Tail, classify},
    window::Window,
};
use crate::{
    consensus::EntryId,
    error::{Corruption, OpenError},
    format::{
        codec::{PAGE, ZEROS, decode, to_usize},
        entry::{Defect, Position},
        record::{HEAD_BYTES, Head, Offsets, Record, WriteSize},
    },
    group::GroupId,
    health::{Conditions, event},
    internals::describe_entries,
    log_state::Defects,
    options::OnCorruption,
    segment::Segment,
};

/// The next item found in a segment scan.
pub(crate) enum Step {
    Write(Write),
    /// A lost region that no surviving record describes.
    Gap(Corruption),
}

/// One write in a segment.
pub(crate) struct Write {
    pub(crate) record: Record,
    /// The offset of the write's first entry.
    pub(crate) entries: u64,
    pub(crate) end: Offsets,
    pub(crate) defects: Defects,
    /// The entries that are neither intact nor placeholders.
    pub(crate) invalid: Vec<(GroupId, EntryId, Position)>,
}

/// A write that was read, but not accepted yet.
struct Candidate<'a> {
    write: Write,
    /// The encoded record.
    bytes: &'a [u8],
    /// Whether the write is known to have been durable.
    is_confirmed: bool,
}

/// The contents of a location that may hold a record. [`SlotKind`] describes the variants.
enum Slot {
    Missing,
    Unused,
    Begun(Head),
    End(Head),
    Record(Head, Vec<u8>),
}

impl Slot {
    const fn kind(&self) -> SlotKind {
        match self {
            Self::Missing => SlotKind::Missing,
            Self::Unused => SlotKind::Unused,
            Self::Begun(_) => SlotKind::Begun,
            Self::End(_) => SlotKind::End,
            Self::Record(..) => SlotKind::Record,
        }
    }

    const fn head(&self) -> Option<Head> {
        if let Self::Begun(head) | Self::End(head) | Self::Record(head, _) = self {
            Some(*head)
        } else {
            None
        }
    }
}

/// Compares the record headers in the two slots of a write.
fn compare_heads([index, data]: &[Slot; 2]) -> PreviousHeads {
    match (index.head(), data.head()) {
        (Some(index), Some(data)) if index == data => PreviousHeads::Equal,
        (Some(_), Some(_)) => PreviousHeads::Different,
        (None, _) | (_, None) => PreviousHeads::Missing,
    }
}

/// The problems found in a segment, and the patches that restore its records.
pub(crate) struct Findings {
    pub(crate) segment: Arc<Segment>,
    pub(crate) corruption: Vec<Corruption>,
    /// Set if the file is shorter than the size in its header. Like a gap, this prevents the log from being
    /// opened.
    pub(crate) truncation: Option<Corruption>,
    /// Whether a copy of the header or of a confirmed record is lost.
    pub(crate) has_lost_copies: bool,
    /// The page numbers of unreadable pages.
    pub(crate) unreadable: BTreeSet<u64>,
    /// The arguments for [`Segment::patch`].
    pub(crate) patches: Vec<(Range<u64>, Vec<u8>)>,
    /// The end of the log, if it is in this segment.
    pub(crate) end: Option<Offsets>,
    /// Whether the last write was torn and has been discarded.
    pub(crate) is_torn: bool,
}

/// A sequential scan of one segment.
pub(crate) struct Walk {
    window: Window,
    /// The data zone offset at which the scan stops. All writes before it are known to be durable.
    limit: Option<u64>,
    /// The offsets of the next write.
    at: Offsets,
    /// The offsets of the previous write.
    previous: Offsets,
    previous_heads: PreviousHeads,
    is_done: bool,
    findings: Findings,
}

impl Walk {
    /// Starts a scan by checking the file size and both header copies, which writes never change. Server
    /// startup and the scrubber share this code, so they detect the same corruption.
    pub(crate) fn new(
        segment: &Arc<Segment>,
        limit: Option<u64>,
        on_corruption: OnCorruption,
    ) -> Result<Self, OpenError> {
        let window = Window::new(segment, on_corruption)?;
        let at = segment.zones().first_write();
        let findings = Findings {
            segment: Arc::clone(segment),
            corruption: Vec::new(),
            truncation: None,
            has_lost_copies: false,
            unreadable: BTreeSet::new(),
            patches: Vec::new(),
            end: None,
            is_torn: false,
        };
        let previous_heads = PreviousHeads::Missing;
        let mut walk = Self { window, limit, at, previous: at, previous_heads, is_done: false, findings };
        if walk.window.size < segment.header.size {
            walk.findings.truncation =
                Some(Corruption::new(&segment.path, walk.window.size, "the file is truncated"));
        }
        let header = segment.header.encode();
        for offset in segment.zones().start.both() {
            if walk.window.bytes(offset, header.len() as u64)? != header {
                walk.findings.restore(offset, header.clone(), Some("header"));
            }
        }
        Ok(walk)
    }

    /// Returns the record of the write at `at`, if a copy of it is intact.
    pub(super) fn record_at(&mut self, at: Offsets) -> Result<Option<Record>, OpenError> {
        Ok(self.slots(at)?.iter().find_map(|slot| self.decode(slot, at.data)).map(|(record, ..)| record))
    }

    /// Returns the next write or gap, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Step>, OpenError> {
        if self.is_done || self.limit.is_some_and(|limit| self.at.data >= limit) {
            return Ok(None);
        }
        let slots = self.slots(self.at)?;
        if let Some(candidate) = self.read_write(&slots)? {
            if !self.has_torn_entries(&candidate, &slots) {
                return Ok(Some(Step::Write(self.accept(candidate, &slots))));
            }
            self.findings.is_torn = true;
        }
        let (has_later_writes, resume) = self.find_later_write()?;
        let unused = self.findings.segment.zones().unused(self.previous.index);
        let evidence = Evidence {
            index_slot: slots[0].kind(),
            data_slot: slots[1].kind(),
            previous_heads: self.previous_heads,
            is_past_unused_markers: self.at.index >= unused.end,
            has_torn_entries: self.findings.is_torn,
            has_later_writes,
            is_before_limit: self.limit.is_some(),
        };
        match classify(evidence) {
            Tail::End => {
                self.end(&slots);
                Ok(None)
            }
            Tail::Gap => Ok(Some(Step::Gap(self.skip_gap(resume)))),
        }
    }

    pub(crate) fn finish(self) -> Findings {
        Findings { unreadable: self.window.unreadable, ..self.findings }
    }

    fn slots(&mut self, at: Offsets) -> Result<[Slot; 2], OpenError> {
        let mut slots = [self.slot(at.index)?, self.slot(at.data)?];
        for slot in &mut slots {
            // A crash never tears a record header, so one with the wrong start offset is not from a torn
            // write.
            if matches!(slot, Slot::Begun(head) if head.start() != at.data) {
                *slot = Slot::Missing;
            }
        }
        Ok(slots)
    }

    fn slot(&mut self, offset: u64) -> Result<Slot, OpenError> {
        let seed = self.findings.segment.seed;
        let Some(head) = Head::decode(seed, offset, self.window.bytes(offset, HEAD_BYTES)?) else {
            return Ok(Slot::Missing);
        };
        let bytes = self.window.bytes(offset, HEAD_BYTES + u64::from(head.length))?;
        Ok(match bytes.get(to_usize(HEAD_BYTES)..).filter(|record| head.covers(seed, record)) {
            None => Slot::Begun(head),
            Some([]) if head.start() == 0 => Slot::Unused,
            Some([]) => Slot::End(head),
            Some(record) => Slot::Record(head, record.to_vec()),
        })
    }

    /// Decodes the record in `slot`, if its write starts at `start` and fits in the segment. Also returns the
    /// raw bytes and the write's end offsets.
    fn decode<'a>(&self, slot: &'a Slot, start: u64) -> Option<(Record, &'a [u8], Offsets)> {
        let Slot::Record(head, bytes) = slot else { return None };
        if head.start() != start {
            return None;
        }
        let record = decode::<Record>(bytes)?;
        let limits = self.findings.segment.zones().end;
        let entries = record.frames.iter().map(|frame| frame.size().entries).sum();
        let at = Offsets { index: record.index_offset.min(limits.index), data: start };
        let end = at.after(WriteSize { record: bytes.len() as u64, entries });
        (end.index < limits.index && end.data < limits.data).then_some((record, bytes, end))
    }

    /// Reads the write whose record is in one of these slots, and verifies its entries.
    fn read_write<'a>(&mut self, slots: &'a [Slot; 2]) -> Result<Option<Candidate<'a>>, OpenError> {
        let at = self.at;
        let found = slots.iter().find_map(|slot| self.decode(slot, at.data));
        let Some((record, bytes, end)) = found.filter(|(record, ..)| record.index_offset == at.index) else {
            return Ok(None);
        };
        // A write starts only after the previous one is durable, so any later record confirms this one.
        let is_confirmed = self.limit.is_some()
            || self.slots(end)?.iter().any(|slot| matches!(slot, Slot::Begun(_) | Slot::Record(..)));
        let entries = at.entries(bytes.len() as u64);
        let defects = Defects::new();
        let invalid = Vec::new();
        let mut write = Write { record, entries, end, defects, invalid };
        self.verify_entries(&mut write, if is_confirmed { Defect::Corrupt } else { Defect::Unconfirmed })?;
        Ok(Some(Candidate { write, bytes, is_confirmed }))
    }

    /// Returns whether the write must be discarded, because a crash interrupted it between its record and the
    /// end of its entries.
    fn has_torn_entries(&self, candidate: &Candidate<'_>, slots: &[Slot; 2]) -> bool {
        let Candidate { write, is_confirmed, .. } = candidate;
        // Without a server, torn entries cannot be fetched from peers. Discard the write, because a power
        // failure must not require operator intervention.
        let is_atomic = self.window.on_corruption == OnCorruption::Reject || write.record.is_atomic;
        // A lost record header points to corruption rather than to a crash.
        let has_both_heads = compare_heads(slots) != PreviousHeads::Missing;
        is_atomic && !is_confirmed && has_both_heads && !write.invalid.is_empty()
    }

    /// Moves past a write, restores a lost copy of its record, and reports its invalid entries.
    fn accept(&mut self, candidate: Candidate<'_>, slots: &[Slot; 2]) -> Write {
        let Candidate { write, bytes, is_confirmed } = candidate;
        let at = self.at;
        let seed = self.findings.segment.seed;
        for (slot, offset) in slots.iter().zip(at.both()) {
            if !matches!(slot, Slot::Record(_, copy) if copy == bytes) {
                let copy = Head::new(seed, at, bytes).encode(seed, offset, bytes);
                self.findings.restore(
                    offset,
                    copy,
                    (is_confirmed || slot.head().is_none()).then_some("record"),
                );
            }
        }
        for entries in write.invalid.chunk_by(|one, next| one.0 == next.0) {
            let (group, first, position) = entries[0];
            let (_, last, _) = entries[entries.len() - 1];
            let reason =
                format!("{} of {group} cannot be read", describe_entries(first.index.0, last.index.0));
            self.findings.corruption.push(Corruption::new(
                &self.findings.segment.path,
                position.offset(),
                reason,
            ));
        }
        self.previous = at;
        self.previous_heads = compare_heads(slots);
        self.at = write.end;
        write
    }

    /// Reports a gap at the current position. The walk continues at `resume`, or ends if there is none.
    fn skip_gap(&mut self, resume: Option<Offsets>) -> Corruption {
        let reason = "both copies of a record are lost, so acknowledged data may be missing";
        let gap = Corruption::new(&self.findings.segment.path, self.at.data, reason);
        self.findings.corruption.push(gap.clone());
        self.previous_heads = PreviousHeads::Missing;
        match resume {
            Some(resume) => self.at = resume,
            None => self.is_done = true,
        }
        gap
    }

    /// Verifies the entries of a write, marking invalid ones with `defect`.
    fn verify_entries(&mut self, write: &mut Write, defect: Defect) -> Result<(), OpenError> {
        for (frame, offset) in write.record.group_frames(write.entries) {
            let codec = self.findings.segment.codec(frame.group);
            for (id, position) in frame.entries(offset) {
                let bytes = self.window.bytes(position.offset(), position.bytes())?;
                if codec.verify(id, bytes).is_none() {
                    let recorded = codec.recorded_defect(id, bytes);
                    if recorded.is_none() {
                        write.invalid.push((frame.group, id, position));
                    }
                    write.defects.insert(position.offset(), recorded.unwrap_or(defect));
                }
            }
        }
        Ok(())
    }

    /// Searches the rest of both zones. Returns whether any write started after the current position, and the
    /// first such write with an intact record.
    fn find_later_write(&mut self) -> Result<(bool, Option<Offsets>), OpenError> {
        let mut is_found = false;
        let mut first = None::<Offsets>;
        let segment = Arc::clone(&self.findings.segment);
        for (mut offset, end) in self.at.both().into_iter().zip(segment.zones().end.both()) {
            while let Some(found) = self.find_stamp(offset + HEAD_BYTES, end.min(self.window.size))? {
                offset = found;
                let slot = self.slot(offset)?;
                // The header of a torn write has no checksum of its own. Trust it only if its start field
                // equals its own offset, as it does in the data zone.
                let is_valid = |head: &Head| !matches!(slot, Slot::Begun(_)) || head.start() == offset;
                let Some(head) = slot.head().filter(is_valid) else { continue };
                let data = head.start();
                is_found |= data > self.at.data;
                if let Some((record, ..)) = self.decode(&slot, data)
                    && data > self.at.data
                {
                    let earlier = first.filter(|first| first.data < data);
                    first = earlier.or(Some(Offsets { index: record.index_offset, data }));
                    break;
                }
            }
        }
        Ok((is_found, first))
    }

    /// Returns the first offset in `offset..end` that holds a record header with a valid stamp.
    fn find_stamp(&mut self, mut offset: u64, end: u64) -> Result<Option<u64>, OpenError> {
        let seed = self.findings.segment.seed;
        while offset < end {
            let next = (offset + 1).next_multiple_of(PAGE).min(end);
            let bytes = self.window.bytes(offset, next - offset)?;
            // Fast path: most of the remaining pages are usually preallocated and still zero.
            let heads = if bytes == ZEROS { &[][..] } else { bytes }.chunks(to_usize(HEAD_BYTES));
            let mut heads = (offset..).step_by(to_usize(HEAD_BYTES)).zip(heads);
            if let Some((found, _)) = heads.find(|(at, head)| Head::decode(seed, *at, head).is_some()) {
                return Ok(Some(found));
            }
            offset = next;
        }
        Ok(None)
    }

    /// Marks the current position, which holds `slots`, as the end of the log.
    fn end(&mut self, slots: &[Slot; 2]) {
        self.is_done = true;
        let findings = &mut self.findings;
        let last = self.previous;
        // Rewrite the last write: after a failed fsync, it may be in the page cache without having reached
        // the disk.
        let ranges = last.both().into_iter().zip(self.at.both()).map(|(start, end)| start..end + HEAD_BYTES);
        findings.patches.extend(ranges.map(|range| (range, Vec::new())));
        // Even a partial write confirms the write before it, so do not overwrite its header with an end
        // marker. The next write will replace the header.
        let is_begun = slots.each_ref().map(|slot| matches!(slot, Slot::Begun(_)));
        findings.restore_end(last, self.at, is_begun.map(|is_begun| !is_begun));
        findings.is_torn |= is_begun.contains(&true);
        findings.end = Some(self.at);
    }
}

impl Findings {
    /// Warns the operator that corrupt records are being rewritten.
    pub(crate) fn report(&self, conditions: &Conditions) {
        let path = self.segment.path.display();
        event!(
            conditions,
            "data_repaired",
            "rewriting corrupt records in {path}; if this happens again, replace the disk"
        );
    }

    /// Queues patches for an end marker in the selected `zones` and for the unused markers after `end`. The
    /// last write starts at `last`.
    pub(crate) fn restore_end(&mut self, last: Offsets, end: Offsets, zones: [bool; 2]) {
        let seed = self.segment.seed;
        let unused = self.segment.zones().unused(end.index);
        for (offset, _) in end.both().into_iter().zip(zones).filter(|(_, is_chosen)| *is_chosen) {
            self.restore(offset, Head::new(seed, last, &[]).encode(seed, offset, &[]), None);
        }
        self.restore(unused.start, Head::unused(seed, unused), None);
    }

    /// Queues a patch that writes `bytes` at `offset`. If it repairs corruption, `lost` names what was lost.
    pub(crate) fn restore(&mut self, offset: u64, bytes: Vec<u8>, lost: Option<&str>) {
        // Report only the first lost copy per segment, because one lost page can hold many.
        if let Some(lost) = lost
            && !self.has_lost_copies
        {
            let reason = format!("one copy of a {lost} is unreadable, but the other is intact");
            self.corruption.push(Corruption::new(&self.segment.path, offset, reason));
            self.has_lost_copies = true;
        }
        self.patches.push((offset..offset + bytes.len() as u64, bytes));
    }

    /// Writes and fsyncs the patches. Unreadable pages in the data zone are overwritten only if `may_clear`
    /// is set, because the error may be transient and a page may hold the last copy of an entry.
    pub(crate) fn write_patches(&self, may_clear: bool) -> Result<(), OpenError> {
        for (range, bytes) in &self.patches {
            let is_unreadable =
                self.unreadable.range(range.start / PAGE..range.end.div_ceil(PAGE)).next().is_some();
            if !is_unreadable || may_clear || range.start < self.segment.zones().end.index {
                self.segment.patch(range.clone(), bytes, is_unreadable)?;
            }
        }
        if self.patches.is_empty() { Ok(()) } else { self.segment.sync() }
    }
}
