//! Decides whether the log ends where a [walk](super::walk) finds no further write. Does no I/O.
//!
//! A wrong "end" loses acknowledged writes, so the log ends only if the evidence matches a state that a crash
//! can leave. Everything else is a **gap**. `docs/design.md` explains why this is safe.

/// The contents of the **slot** where the next record would be. Each of a segment's two zones has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SlotKind {
    /// No valid record header.
    Missing,
    /// An unused marker. Each write leaves these after its end marker in the index zone.
    Unused,
    /// A record header whose body is missing or invalid.
    Begun,
    End,
    Record,
}

/// The two record headers of the write before the slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PreviousHeads {
    /// At least one is lost, or no write precedes the slots.
    Missing,
    Equal,
    /// The write was retried after the disk filled up, and parts of both attempts are on disk.
    Different,
}

/// What a walk knows about a position that holds no acceptable write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    pub(super) index_slot: SlotKind,
    pub(super) data_slot: SlotKind,
    pub(super) previous_heads: PreviousHeads,
    /// Whether the previous record is so long that it ends beyond the unused markers that it overwrote.
    pub(super) is_past_unused_markers: bool,
    /// Whether the walk has discarded a write because its entries are torn. Unless the walk has already
    /// reported a gap, that is the write in these slots.
    pub(super) has_torn_entries: bool,
    /// Whether a valid header of a later write appears anywhere further on.
    pub(super) has_later_writes: bool,
    /// Whether the writes are known to continue beyond this position, for example from the next segment's
    /// header.
    pub(super) is_before_limit: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tail {
    /// The log ends here. If a write was in progress, it was never acknowledged.
    End,
    /// Acknowledged writes may be lost.
    Gap,
}

/// Decides whether the log ends at the position that `evidence` describes.
#[expect(clippy::match_same_arms, reason = "each case has its own justification")]
pub(super) fn classify(evidence: Evidence) -> Tail {
    use PreviousHeads::{Different, Equal};
    use SlotKind::{Begun, End, Missing, Unused};

    // A write starts only after the previous one is durable, so any later write proves that this one was
    // complete.
    if evidence.has_later_writes || evidence.is_before_limit {
        return Tail::Gap;
    }
    match (evidence.index_slot, evidence.data_slot, evidence.previous_heads) {
        // The previous write is complete, and no other one has started.
        (End, _, _) | (_, End, _) => Tail::End,
        // The next write was torn inside its record.
        (Begun, Begun, _) => Tail::End,
        // The previous write was torn before its end markers, so the slots still hold what they held before it.
        (Unused, Missing, Equal | Different) => Tail::End,
        // The same, after a record that is longer than a page.
        (Missing, Missing, Equal) if evidence.is_past_unused_markers => Tail::End,
        // The same, after a retried write.
        (Missing, Missing, Different) => Tail::End,
        // Otherwise the pages with the end markers or the next record may be lost.
        (Unused | Missing, Missing, _) => Tail::Gap,
        // The next write was torn inside its entries.
        _ if evidence.has_torn_entries => Tail::End,
        _ => Tail::Gap,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        SlotKind::{Begun, End, Missing, Record, Unused},
        *,
    };

    const KINDS: [SlotKind; 5] = [Missing, Unused, Begun, End, Record];

    fn slots(index_slot: SlotKind, data_slot: SlotKind) -> Evidence {
        Evidence {
            index_slot,
            data_slot,
            previous_heads: PreviousHeads::Equal,
            is_past_unused_markers: false,
            has_torn_entries: false,
            has_later_writes: false,
            is_before_limit: false,
        }
    }

    #[test]
    fn one_end_marker_ends_the_log() {
        for other in KINDS {
            assert_eq!(classify(slots(End, other)), Tail::End);
            assert_eq!(classify(slots(other, End)), Tail::End);
        }
    }

    #[test]
    fn later_write_means_a_gap_despite_end_markers() {
        assert_eq!(classify(Evidence { has_later_writes: true, ..slots(End, End) }), Tail::Gap);
    }

    #[test]
    fn known_limit_means_a_gap_despite_end_markers() {
        assert_eq!(classify(Evidence { is_before_limit: true, ..slots(End, End) }), Tail::Gap);
    }

    #[test]
    fn partial_record_in_both_zones_is_a_torn_write() {
        assert_eq!(classify(slots(Begun, Begun)), Tail::End);
    }

    #[test]
    fn partial_record_in_one_zone_is_a_gap() {
        assert_eq!(classify(slots(Begun, Missing)), Tail::Gap);
        assert_eq!(classify(slots(Missing, Begun)), Tail::Gap);
        assert_eq!(classify(slots(Unused, Begun)), Tail::Gap);
    }

    #[test]
    fn unchanged_slots_after_a_write_with_both_heads_end_the_log() {
        assert_eq!(classify(slots(Unused, Missing)), Tail::End);
    }

    #[test]
    fn unchanged_slots_after_a_write_with_a_lost_head_are_a_gap() {
        for index_slot in [Unused, Missing] {
            let evidence = Evidence {
                previous_heads: PreviousHeads::Missing,
                is_past_unused_markers: true,
                ..slots(index_slot, Missing)
            };
            assert_eq!(classify(evidence), Tail::Gap);
        }
    }

    #[test]
    fn missing_slots_are_a_gap() {
        assert_eq!(classify(slots(Missing, Missing)), Tail::Gap);
    }

    #[test]
    fn missing_slots_after_a_long_record_end_the_log() {
        assert_eq!(classify(Evidence { is_past_unused_markers: true, ..slots(Missing, Missing) }), Tail::End);
    }

    #[test]
    fn missing_slots_after_a_retried_write_end_the_log() {
        let evidence = Evidence { previous_heads: PreviousHeads::Different, ..slots(Missing, Missing) };
        assert_eq!(classify(evidence), Tail::End);
    }

    #[test]
    fn intact_record_with_torn_entries_ends_the_log() {
        assert_eq!(classify(Evidence { has_torn_entries: true, ..slots(Record, Begun) }), Tail::End);
    }

    #[test]
    fn record_that_belongs_elsewhere_is_a_gap() {
        assert_eq!(classify(slots(Record, Record)), Tail::Gap);
    }
}
