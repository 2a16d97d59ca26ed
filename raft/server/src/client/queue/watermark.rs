//! Tracks the newest state that a handle has observed, so that its [sequential](Consistency::Sequential)
//! reads never return an older one.

use crate::{consensus::LogIndex, env::sync::Mutex, node::Consistency};

/// The newest state observed by a handle and its clones.
#[derive(Default)]
pub(crate) struct ReadWatermark(Mutex<Mark>);

#[derive(Clone, Copy, Default)]
struct Mark {
    /// The state at this log index reflects everything that the client has seen, except for results without
    /// an index.
    index: u64,
    /// The number of results without an index, such as the replies to commands.
    unindexed: u64,
    /// The number of `unindexed` results known to be reflected in the state at `index`.
    covered: u64,
}

/// An in-flight read and the watermark at the time it started.
pub(super) struct OpenRead {
    before: Mark,
    /// The consistency level to request from the replica.
    pub(super) consistency: Consistency,
}

impl ReadWatermark {
    /// Returns whether the entry at `index` is known to be committed, so that a linearizable read sees it.
    pub(crate) fn has_seen(&self, index: LogIndex) -> bool {
        index.0 <= self.0.lock().index
    }

    /// Starts a read.
    pub(super) fn begin(&self, consistency: Consistency) -> OpenRead {
        let before = *self.0.lock();
        let is_indexed = before.covered == before.unindexed;
        let consistency = match consistency {
            Consistency::Sequential if is_indexed => Consistency::AtLeast(LogIndex(before.index)),
            Consistency::Sequential => Consistency::Linearizable,
            other => other,
        };
        OpenRead { before, consistency }
    }

    /// Records that a read observed a state no newer than `index`.
    pub(super) fn end(&self, read: &OpenRead, index: u64) {
        let mut mark = self.0.lock();
        if read.consistency == Consistency::Linearizable {
            mark.covered = mark.covered.max(read.before.unindexed);
        }
        mark.index = mark.index.max(index);
    }

    /// Records the reply to a command. Call this before the command ends.
    pub(super) fn record_write(&self) {
        self.0.lock().unindexed += 1;
    }
}

#[cfg(test)]
mod tests {
    use Consistency::{Linearizable, Local, Sequential};

    use super::*;

    fn read(watermark: &ReadWatermark, consistency: Consistency, index: u64) -> Consistency {
        let read = watermark.begin(consistency);
        watermark.end(&read, index);
        read.consistency
    }

    fn at_least(index: u64) -> Consistency {
        Consistency::AtLeast(LogIndex(index))
    }

    #[test]
    fn sequential_read_requires_highest_observed_index() {
        let watermark = ReadWatermark::default();
        assert_eq!(read(&watermark, Sequential, 7), at_least(0));
        assert_eq!(read(&watermark, Local, 5), Local);
        assert_eq!(read(&watermark, Sequential, 9), at_least(7));
        assert_eq!(read(&watermark, Sequential, 9), at_least(9));
    }

    #[test]
    fn first_read_after_command_is_linearizable() {
        let watermark = ReadWatermark::default();
        watermark.record_write();
        let during = watermark.begin(Sequential);
        assert_eq!(during.consistency, Linearizable);
        // This command completed after the read started, so the read may not have seen it.
        watermark.record_write();
        watermark.end(&during, 7);
        assert_eq!(read(&watermark, Sequential, 8), Linearizable);
        assert_eq!(read(&watermark, Sequential, 8), at_least(8));
    }
}
