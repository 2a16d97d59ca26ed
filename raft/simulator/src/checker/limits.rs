//! Checks the limits of [`Config`], which also limit the memory of a node.

use super::invariants::LIMITS;
use crate::violation::{BrokenGuarantee, ensure};
use quorate::{Config, Entries, Entry, Progress, Status};

/// The maximum size of a change of membership, or of the empty entry at the start of a term. These are never refused.
const OWN_ENTRY_BYTES: usize = 1 << 10;

/// The limits for the memory of a node.
pub(super) struct Limits {
    config: Config,
    /// The size of the largest entry. A single entry may always be accepted, sent and applied, whatever its size.
    heaviest: usize,
}

impl Limits {
    pub(super) fn of(config: Config) -> Self {
        Self { config, heaviest: OWN_ENTRY_BYTES }
    }

    /// Records the size of an entry.
    pub(super) fn weigh(&mut self, entry: &Entry) {
        self.heaviest = self.heaviest.max(entry.size());
    }

    /// Checks the entries that a leader sends in one message.
    pub(super) fn check_append(&self, entries: &Entries) -> Result<(), BrokenGuarantee> {
        let bytes = entries.bytes();
        let is_kept = bytes <= self.config.max_message_bytes || entries.len() <= 1;
        ensure(is_kept, LIMITS, || format!("a message contains {} entries with {bytes} bytes", entries.len()))
    }

    /// Checks the size of a batch of entries for the state machine, while `waiting` bytes are not applied yet.
    pub(super) fn check_batch(
        &self,
        runs: &[Entries],
        bytes: usize,
        waiting: usize,
    ) -> Result<(), BrokenGuarantee> {
        let count: usize = runs.iter().map(|run| run.len()).sum();
        let is_kept = bytes <= self.config.overrides.max_committed_bytes_per_ready || count <= 1;
        ensure(is_kept, LIMITS, || format!("{count} entries with {bytes} bytes are handed out at once"))?;
        ensure(waiting < self.config.max_applying_bytes, LIMITS, || {
            format!("{bytes} more bytes are handed out to be applied while {waiting} bytes are waiting")
        })
    }

    /// Checks the status of a node.
    pub(super) fn check_status(&self, status: &Status) -> Result<(), BrokenGuarantee> {
        let Config { max_uncommitted_bytes, max_inflight_messages, .. } = self.config;
        let most = max_uncommitted_bytes.max(self.heaviest) + 2 * OWN_ENTRY_BYTES;
        ensure(status.uncommitted_bytes <= most, LIMITS, || {
            format!("a leader has {} uncommitted bytes", status.uncommitted_bytes)
        })?;
        ensure(status.pending_reads <= self.config.overrides.max_pending_reads, LIMITS, || {
            format!("{} reads are waiting", status.pending_reads)
        })?;
        for (node, progress) in &status.progress {
            let Progress { inflight_messages, inflight_bytes, .. } = *progress;
            // The last message that fits into the window may have the maximum size of a message.
            let most = self.config.max_inflight_bytes + self.config.max_message_bytes.max(self.heaviest);
            let is_kept = inflight_messages <= max_inflight_messages && inflight_bytes <= most;
            ensure(is_kept, LIMITS, || {
                format!("{inflight_messages} appends with {inflight_bytes} bytes are in flight to {node}")
            })?;
        }
        Ok(())
    }
}
