//! Tracks the newest state that a handle has observed, so that its [sequential](Consistency::Sequential)
//! reads never return an older one.

use crate::{consensus::LogIndex, env::sync::Mutex, node::Consistency};

/// The newest state observed by a handle and its clones.
#[derive(Default)]
pub(super) struct ReadWatermark(Mutex<Mark>);

#[derive(Clone, Copy, Default)]
struct Mark {
    /// The state at this log index reflects everything that the client has seen, except for results without
    /// an index.
    index: u64,
    /// The number of results without an index, such as the replies to commands.
    unindexed: u64,
    /// The number of `unindexed` results known to be reflected in the state at `index`.
    covered: u64,
    /// The cluster [generation](super::connection::ClusterPin::generation) that `index` refers to.
    generation: u64,
}

/// An in-flight read and the watermark at the time it started.
pub(super) struct OpenRead {
    before: Mark,
    generation: u64,
    /// The consistency level to request from the replica.
    pub(super) consistency: Consistency,
}

impl ReadWatermark {
    /// Starts a read against the given cluster generation.
    pub(super) fn begin(&self, consistency: Consistency, generation: u64) -> OpenRead {
        let before = *self.0.lock();
        // A restored cluster has a new log, which may never reach the indexes that the client has seen in the
        // old one.
        let is_indexed = before.covered == before.unindexed && before.generation == generation;
        let consistency = match consistency {
            Consistency::Sequential if is_indexed => Consistency::AtLeast(LogIndex(before.index)),
            Consistency::Sequential => Consistency::Linearizable,
            other => other,
        };
        OpenRead { before, generation, consistency }
    }

    /// Records that a read observed a state no newer than `index`.
    pub(super) fn end(&self, read: &OpenRead, index: u64) {
        let mut mark = self.0.lock();
        if read.consistency == Consistency::Linearizable && read.generation >= mark.generation {
            mark.covered = mark.covered.max(read.before.unindexed);
            if read.generation > mark.generation {
                mark.generation = read.generation;
                mark.index = 0;
            }
        }
        if read.generation == mark.generation {
            mark.index = mark.index.max(index);
        } else {
            mark.unindexed += 1;
        }
    }

    /// Records the reply to a command. Call this before the reply is returned to the application.
    pub(super) fn record_write(&self) {
        self.0.lock().unindexed += 1;
    }
}

#[cfg(test)]
mod tests {
    use Consistency::{Linearizable, Local, Sequential};

    use super::*;

    fn read(watermark: &ReadWatermark, generation: u64, consistency: Consistency, index: u64) -> Consistency {
        let read = watermark.begin(consistency, generation);
        watermark.end(&read, index);
        read.consistency
    }

    fn at_least(index: u64) -> Consistency {
        Consistency::AtLeast(LogIndex(index))
    }

    #[test]
    fn sequential_read_requires_highest_observed_index() {
        let watermark = ReadWatermark::default();
        assert_eq!(read(&watermark, 0, Sequential, 7), at_least(0));
        assert_eq!(read(&watermark, 0, Local, 5), Local);
        assert_eq!(read(&watermark, 0, Sequential, 9), at_least(7));
        assert_eq!(read(&watermark, 0, Sequential, 9), at_least(9));
    }

    #[test]
    fn first_read_after_command_is_linearizable() {
        let watermark = ReadWatermark::default();
        watermark.record_write();
        let during = watermark.begin(Sequential, 0);
        assert_eq!(during.consistency, Linearizable);
        // This command completed after the read started, so the read may not have seen it.
        watermark.record_write();
        watermark.end(&during, 7);
        assert_eq!(read(&watermark, 0, Sequential, 8), Linearizable);
        assert_eq!(read(&watermark, 0, Sequential, 8), at_least(8));
    }

    #[test]
    fn watermark_is_reset_when_the_log_is_replaced() {
        let watermark = ReadWatermark::default();
        assert_eq!(read(&watermark, 0, Sequential, 1_000), at_least(0));
        let late = watermark.begin(Sequential, 0);
        assert_eq!(read(&watermark, 1, Local, 5), Local);
        assert_eq!(read(&watermark, 1, Sequential, 20), Linearizable);
        assert_eq!(read(&watermark, 1, Sequential, 21), at_least(20));
        // This index may belong to either log.
        watermark.end(&late, 1_001);
        assert_eq!(read(&watermark, 1, Sequential, 22), Linearizable);
        assert_eq!(read(&watermark, 1, Sequential, 22), at_least(22));
    }
}
