//! Checks the flow-control limits of [`Config`], which also limit the memory of a node.

use std::collections::VecDeque;

use quorate_consensus::{
    Config, Entries, Entry, EntryId, LogIndex, Message, Progress, RawNode, Ready,
    internals::{Call, Tracer},
};

/// Checks the limits of one node, from its start until it crashes. A single entry may exceed each of them.
pub(crate) struct Limits {
    config: Config,
    /// The last index and the size of each batch that was handed out, and is not reported as applied yet.
    applying: VecDeque<(LogIndex, usize)>,
    /// The size of the largest entry that the node has appended or sent.
    largest: usize,
}

impl Limits {
    pub(crate) fn new(config: Config) -> Self {
        Self { config, applying: VecDeque::new(), largest: 0 }
    }

    fn check_ready(&mut self, ready: &Ready) {
        self.largest = ready.entries.iter().flatten().map(Entry::size).fold(self.largest, usize::max);
        for envelope in &ready.messages {
            if let Message::AppendRequest { entries, .. } = &envelope.message {
                self.largest = entries.iter().map(Entry::size).fold(self.largest, usize::max);
                let fits = entries.bytes() <= self.config.max_message_bytes;
                assert!(fits || entries.len() == 1, "{envelope} has {} bytes", entries.bytes());
            }
        }
        let (id, runs) = (self.config.id, &ready.committed_entries);
        let Some(last) = runs.last().and_then(Entries::last_id) else { return };
        let bytes: usize = runs.iter().map(Entries::bytes).sum();
        let fits = bytes <= self.config.overrides.max_committed_bytes_per_ready;
        assert!(fits || runs.iter().flatten().count() == 1, "{id} hands out {bytes} bytes at once");
        let waiting: usize = self.applying.iter().map(|(_, bytes)| bytes).sum();
        assert!(waiting < self.config.max_applying_bytes, "{id} hands out more while {waiting} bytes wait");
        self.applying.push_back((last.index, bytes));
    }

    fn check_status(&self, node: &RawNode) {
        let (status, config, id) = (node.status(), &self.config, node.id());
        let (bytes, reads) = (status.uncommitted_bytes, status.pending_reads);
        // One proposal, of up to three commands, is always accepted. So are a change of membership and an
        // empty entry.
        let most = config.max_uncommitted_bytes.max(3 * self.largest) + 2 * self.largest;
        assert!(bytes <= most, "{id} has {bytes} uncommitted bytes");
        assert!(reads <= config.overrides.max_pending_reads, "{reads} reads wait at {id}");
        // The last message that fits into the window may have the maximum size of a message.
        let most = config.max_inflight_bytes + config.max_message_bytes.max(self.largest);
        for (to, Progress { inflight_messages: count, inflight_bytes: bytes, .. }) in &status.progress {
            let fits = *count <= config.max_inflight_messages && *bytes <= most;
            assert!(fits, "{count} appends with {bytes} bytes are in flight from {id} to {to}");
        }
    }
}

impl Tracer for Limits {
    fn after(&mut self, call: &Call<'_>, node: &RawNode, _: EntryId) {
        if let Call::Ready { ready, .. } = call {
            self.check_ready(ready);
            self.check_status(node);
        } else if let Call::Applied(index) = call {
            self.applying.retain(|(last, _)| last > index);
        }
    }
}
