//! Reads the writes of one segment in order, and distinguishes the end of the log from lost writes.
//! `docs/design.md` has the argument.
//!
//! After the last record, the walk looks at the next **slot** in both zones:
//!
//! | the two slots | what it means |
//! |---|---|
//! | a record in one or both | another write. A lost copy is restored from the other |
//! | an end marker in one or both | the end |
//! | the beginning of a record in both | the end: the next write was torn |
//! | what was there before the last write, whose two heads are there | the end: that write was torn before its end markers |
//! | anything else | a **gap**: acknowledged writes may be lost |
//!
//! It is also a gap if the next segment says that there is more, or if a valid head of a later write follows
//! anywhere.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use super::window::Window;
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

/// What a walk finds next.
pub(crate) enum Step {
    Write(Write),
    /// A place of which no record says what it held.
    Gap(Corruption),
}

/// One write in a segment.
pub(crate) struct Write {
    pub(crate) record: Record,
    /// The offset of its first entry.
    pub(crate) entries: u64,
    pub(crate) end: Offsets,
    pub(crate) defects: Defects,
    /// The entries that are neither intact nor placeholders.
    pub(crate) invalid: Vec<(GroupId, EntryId, Position)>,
}

/// What is at a place where a record may be.
enum Slot {
    /// No valid head.
    Missing,
    Unused,
    /// The head of a record, without the rest of it.
    Begun(Head),
    End(Head),
    Record(Head, Vec<u8>),
}

impl Slot {
    const fn head(&self) -> Option<Head> {
        if let Self::Begun(head) | Self::End(head) | Self::Record(head, _) = self {
            Some(*head)
        } else {
            None
        }
    }
}

/// What is wrong with a segment, and how to restore the records in it.
pub(crate) struct Findings {
    pub(crate) segment: Arc<Segment>,
    pub(crate) corruption: Vec<Corruption>,
    /// Set if the file is shorter than its header says. Like a gap, this keeps the log from being opened.
    pub(crate) cut_short: Option<Corruption>,
    /// Whether a copy of the header or of a confirmed record is lost.
    pub(crate) has_lost_copies: bool,
    /// The numbers of the pages that cannot be read.
    pub(crate) unreadable: BTreeSet<u64>,
    /// The arguments for [`Segment::patch`].
    pub(crate) patches: Vec<(Range<u64>, Vec<u8>)>,
    /// The end of the log, if it is in this segment.
    pub(crate) end: Option<Offsets>,
    /// Whether a write at the end was cut off, and is left out.
    pub(crate) is_torn: bool,
}

/// A walk through one segment.
pub(crate) struct Walk {
    window: Window,
    /// Up to this offset in the data zone, all writes are known to be durable, and the walk ends there.
    limit: Option<u64>,
    /// The place of the next write.
    at: Offsets,
    /// The place of the last write, and its heads if both slots have one.
    last: (Offsets, Option<(Head, Head)>),
    is_done: bool,
    findings: Findings,
}

impl Walk {
    /// Checks the size of the file and both copies of its header. The start of a server and its scrubber both
    /// begin here, so that they find the same damage. No write changes the size or the header.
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
            cut_short: None,
            has_lost_copies: false,
            unreadable: BTreeSet::new(),
            patches: Vec::new(),
            end: None,
            is_torn: false,
        };
        let mut walk = Self { window, limit, at, last: (at, None), is_done: false, findings };
        if walk.window.size < segment.header.size {
            walk.findings.cut_short =
                Some(Corruption::new(&segment.path, walk.window.size, "the file is cut short"));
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
        let at = self.at;
        let slots = self.slots(self.at)?;
        if let Some(write) = self.read_write(&slots)? {
            return Ok(Some(Step::Write(write)));
        }
        let (has_later_writes, resume) = self.find_later_write()?;
        self.at = resume.unwrap_or(at);
        self.is_done = resume.is_none();
        let (last, heads) = self.last;
        let is_end = match slots {
            [Slot::End(_), _] | [_, Slot::End(_)] => true,
            [Slot::Begun(_), Slot::Begun(_)] => true,
            [Slot::Unused, Slot::Missing] => heads.is_some(),
            // A record that is longer than a page can end beyond the unused markers. And if a write is
            // repeated after the disk was full, the first attempt may be found together with parts of the
            // second.
            [Slot::Missing, Slot::Missing] => heads.is_some_and(|(index, data)| {
                index != data || at.index >= self.findings.segment.zones().unused(last.index).end
            }),
            _ => self.findings.is_torn,
        };
        if is_end && !has_later_writes && self.limit.is_none() {
            self.end(&slots);
            return Ok(None);
        }
        self.last.1 = None;
        let what = "both copies of a record are lost, so acknowledged data may be missing";
        let gap = Corruption::new(&self.findings.segment.path, at.data, what);
        self.findings.corruption.push(gap.clone());
        Ok(Some(Step::Gap(gap)))
    }

    pub(crate) fn finish(self) -> Findings {
        Findings { unreadable: self.window.unreadable, ..self.findings }
    }

    fn slots(&mut self, at: Offsets) -> Result<[Slot; 2], OpenError> {
        let mut slots = [self.slot(at.index)?, self.slot(at.data)?];
        for slot in &mut slots {
            // A crash never tears a head.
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

    /// Returns the record in `slot` with its bytes and the end of its write, if that begins at `start` and
    /// fits the segment.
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

    /// Reads the write whose record is in one of these slots, and moves past it.
    fn read_write(&mut self, slots: &[Slot; 2]) -> Result<Option<Write>, OpenError> {
        let at = self.at;
        let seed = self.findings.segment.seed;
        let found = slots.iter().find_map(|slot| self.decode(slot, at.data));
        let Some((record, bytes, end)) = found.filter(|(record, ..)| record.index_offset == at.index) else {
            return Ok(None);
        };
        // A write begins only when the one before is durable.
        let is_confirmed = self.limit.is_some()
            || self.slots(end)?.iter().any(|slot| matches!(slot, Slot::Begun(_) | Slot::Record(..)));
        let entries = at.entries(bytes.len() as u64);
        let defects = Defects::new();
        let invalid = Vec::new();
        let mut write = Write { record, entries, end, defects, invalid };
        self.verify_entries(&mut write, if is_confirmed { Defect::Corrupt } else { Defect::Unconfirmed })?;
        let heads = slots[0].head().zip(slots[1].head());
        // Without a server, nobody can fetch these entries, and a power failure must not need an operator.
        let is_atomic = self.window.on_corruption == OnCorruption::Reject || write.record.is_atomic;
        if is_atomic && !is_confirmed && heads.is_some() && !write.invalid.is_empty() {
            self.findings.is_torn = true;
            return Ok(None);
        }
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
            let what = format!("{} of {group} cannot be read", describe_entries(first.index.0, last.index.0));
            self.findings.corruption.push(Corruption::new(
                &self.findings.segment.path,
                position.offset(),
                what,
            ));
        }
        self.last = (at, heads);
        self.at = end;
        Ok(Some(write))
    }

    /// Finds the defects of a write. An invalid entry has this `defect`.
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

    /// Searches the rest of both zones. Returns whether a write has begun after the current place, and the
    /// first such write whose record is intact.
    fn find_later_write(&mut self) -> Result<(bool, Option<Offsets>), OpenError> {
        let mut is_found = false;
        let mut first = None::<Offsets>;
        let segment = Arc::clone(&self.findings.segment);
        for (mut offset, end) in self.at.both().into_iter().zip(segment.zones().end.both()) {
            while let Some(found) = self.find_stamp(offset + HEAD_BYTES, end.min(self.window.size))? {
                offset = found;
                let slot = self.slot(offset)?;
                // The head of a torn write has no checksum of its own, but in the data zone it names its own
                // offset.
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

    /// Returns the first offset from `offset` up to `end` at which a head has its stamp.
    fn find_stamp(&mut self, mut offset: u64, end: u64) -> Result<Option<u64>, OpenError> {
        let seed = self.findings.segment.seed;
        while offset < end {
            let next = (offset + 1).next_multiple_of(PAGE).min(end);
            let bytes = self.window.bytes(offset, next - offset)?;
            // Usually, most of the rest was prepared for later writes and is still full of zeros.
            let heads = if bytes == ZEROS { &[][..] } else { bytes }.chunks(to_usize(HEAD_BYTES));
            let mut heads = (offset..).step_by(to_usize(HEAD_BYTES)).zip(heads);
            if let Some((found, _)) = heads.find(|(at, head)| Head::decode(seed, *at, head).is_some()) {
                return Ok(Some(found));
            }
            offset = next;
        }
        Ok(None)
    }

    /// Ends the log at the current place, which has these slots.
    fn end(&mut self, slots: &[Slot; 2]) {
        let findings = &mut self.findings;
        let (last, _) = self.last;
        // If a flush has failed, the kernel may show the last write although it never reached the disk.
        let ranges = last.both().into_iter().zip(self.at.both()).map(|(start, end)| start..end + HEAD_BYTES);
        findings.patches.extend(ranges.map(|range| (range, Vec::new())));
        // A write that has begun confirms the one before it, so its head stays until the next write.
        let is_begun = slots.each_ref().map(|slot| matches!(slot, Slot::Begun(_)));
        findings.restore_end(last, self.at, is_begun.map(|is_begun| !is_begun));
        findings.is_torn |= is_begun.contains(&true);
        findings.end = Some(self.at);
    }
}

impl Findings {
    /// Tells the operator that records are restored.
    pub(crate) fn report(&self, conditions: &Conditions) {
        let path = self.segment.path.display();
        event!(
            conditions,
            "data_repaired",
            "records in {path} were damaged, and are written again; if this happens again, replace the disk"
        );
    }

    /// Plans the unused markers after `end`, and an end marker in the chosen `zones`. The last write begins
    /// at `last`.
    pub(crate) fn restore_end(&mut self, last: Offsets, end: Offsets, zones: [bool; 2]) {
        let seed = self.segment.seed;
        let unused = self.segment.zones().unused(end.index);
        for (offset, _) in end.both().into_iter().zip(zones).filter(|(_, is_chosen)| *is_chosen) {
            self.restore(offset, Head::new(seed, last, &[]).encode(seed, offset, &[]), None);
        }
        self.restore(unused.start, Head::unused(seed, unused), None);
    }

    /// Plans to write `bytes` at `offset`. If damage has caused this, `lost` says what they are.
    pub(crate) fn restore(&mut self, offset: u64, bytes: Vec<u8>, lost: Option<&str>) {
        // One place stands for all copies in a segment, because a lost page can have many.
        if let Some(lost) = lost
            && !self.has_lost_copies
        {
            let what = format!("a {lost} cannot be read here, but its copy can");
            self.corruption.push(Corruption::new(&self.segment.path, offset, what));
            self.has_lost_copies = true;
        }
        self.patches.push((offset..offset + bytes.len() as u64, bytes));
    }

    /// Writes the patches, and makes them durable. Data that cannot be read are overwritten only if
    /// `may_clear`, because the error may be temporary, and they may be the last copy of an entry.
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
