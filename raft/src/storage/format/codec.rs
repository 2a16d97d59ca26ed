//! Encodes and decodes integers (little-endian), and computes checksums.

use crate::consensus::{EntryId, HardState, JointConfig, LogIndex, MajorityConfig, Membership, NodeId, Term};

/// This bit is set in the commit index of a hard state that [has lost entries](HardState::has_lost_entries).
const LOST_ENTRIES: u64 = 1 << 63;

/// Returns the checksum of `bytes`, starting from `seed`.
pub(crate) fn checksum(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// Returns the seed of the checksums in a segment. It makes frames invalid that belong to another log, or to an earlier
/// use of the file.
pub(crate) fn seed(log: u64, sequence: u64) -> u32 {
    checksum(checksum(0, &log.to_le_bytes()), &sequence.to_le_bytes())
}

/// The size of a page in the kernel's cache.
pub(crate) const PAGE: usize = 4096;

/// A page of zeros. Copying or comparing it is one call, while code for single bytes is slow in builds without
/// optimization.
pub(crate) const ZEROS: &[u8; PAGE] = &[0; PAGE];

/// Returns `size`, rounded up to a multiple of `unit`.
pub(crate) const fn round_up(size: u64, unit: u64) -> u64 {
    size.div_ceil(unit) * unit
}

/// Appends encoded fields to a buffer.
pub(crate) trait Put {
    fn put_u32(&mut self, value: u32);
    fn put_u64(&mut self, value: u64);

    fn put_id(&mut self, id: EntryId) {
        self.put_u64(id.index.0);
        self.put_u64(id.term.0);
    }

    fn put_hard_state(&mut self, hard_state: HardState) {
        self.put_u64(hard_state.term.0);
        // No node has the id 0.
        self.put_u64(hard_state.vote.map_or(0, |node| node.0));
        // No log is long enough to need the highest bit of an index.
        let lost = if hard_state.has_lost_entries { LOST_ENTRIES } else { 0 };
        self.put_u64(hard_state.commit.0 | lost);
    }

    fn put_nodes(&mut self, nodes: &[NodeId]) {
        self.put_u64(nodes.len() as u64);
        for node in nodes {
            self.put_u64(node.0);
        }
    }

    fn put_membership(&mut self, membership: &Membership) {
        self.put_nodes(membership.voters.incoming.nodes());
        self.put_nodes(membership.voters.outgoing.nodes());
        self.put_nodes(&membership.learners);
        self.put_nodes(&membership.learners_next);
        self.put_u64(u64::from(membership.auto_leave));
    }
}

impl Put for Vec<u8> {
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
}

/// Decodes fields in order. The methods return `None` if too few bytes are left.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl Fields<'_> {
    pub(crate) fn u32(&mut self) -> Option<u32> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u32::from_le_bytes(*field))
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(u64::from_le_bytes(*field))
    }

    pub(crate) fn index(&mut self) -> Option<LogIndex> {
        self.u64().map(LogIndex)
    }

    pub(crate) fn id(&mut self) -> Option<EntryId> {
        let index = self.index()?;
        Some(EntryId { index, term: Term(self.u64()?) })
    }

    pub(crate) fn hard_state(&mut self) -> Option<HardState> {
        let term = Term(self.u64()?);
        let vote = Some(self.u64()?).filter(|&node| node != 0).map(NodeId);
        let commit = self.u64()?;
        let has_lost_entries = commit & LOST_ENTRIES != 0;
        Some(HardState { term, vote, commit: LogIndex(commit & !LOST_ENTRIES), has_lost_entries })
    }

    pub(crate) fn nodes(&mut self) -> Option<Vec<NodeId>> {
        let count = usize::try_from(self.u64()?).ok()?;
        // The count comes from the disk and may be wrong. Do not allocate memory for more ids than the remaining bytes
        // can contain.
        if count > self.0.len() / 8 {
            return None;
        }
        (0..count).map(|_| self.u64().map(NodeId)).collect()
    }

    pub(crate) fn membership(&mut self) -> Option<Membership> {
        let voters = JointConfig {
            incoming: MajorityConfig::new(self.nodes()?),
            outgoing: MajorityConfig::new(self.nodes()?),
        };
        let (learners, learners_next) = (self.nodes()?, self.nodes()?);
        Some(Membership { voters, learners, learners_next, auto_leave: self.u64()? != 0 })
    }
}
