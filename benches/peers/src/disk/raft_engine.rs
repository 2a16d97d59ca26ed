//! The `raft-engine` crate, with its best settings for this workload.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};

use super::{Writer, steady::Compact};
use crate::Failure;

/// An engine keeps the logs of many groups.
const GROUP: u64 = 1;

pub(super) struct Log {
    engine: Engine,
    next: u64,
}

/// Tells the engine which entry type it stores.
struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl Log {
    pub(super) fn open(directory: &Path) -> Result<Self, Failure> {
        let config = Config {
            dir: directory.to_string_lossy().into_owned(),
            // This turns compression off, which would only waste time on random payloads.
            batch_compression_threshold: ReadableSize(0),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            // The size of our segments.
            target_file_size: ReadableSize::mb(64),
            // By default, the engine reuses no file until it has written 10 GiB. With much less than this
            // value, it would have to rewrite entries that are still needed.
            purge_threshold: ReadableSize::mb(512),
            ..Config::default()
        };
        Ok(Self { engine: Engine::open(config)?, next: 1 })
    }
}

impl Compact for Log {
    fn compact(&mut self, keep: u64) -> Result<(), Failure> {
        self.engine.compact_to(GROUP, self.next - keep);
        self.engine.purge_expired_files()?;
        Ok(())
    }
}

impl Writer for Log {
    fn write(&mut self, payloads: Vec<Bytes>) -> Result<Duration, Failure> {
        let entry = |(index, data)| Entry { term: 1, index, data, ..Entry::default() };
        let hard_state = HardState { term: 1, vote: 1, commit: self.next - 1, ..HardState::default() };
        let entries: Vec<_> = (self.next..).zip(payloads).map(entry).collect();
        self.next += entries.len() as u64;
        let begin = Instant::now();
        let mut batch = LogBatch::with_capacity(1);
        batch.add_entries::<Entries>(GROUP, &entries)?;
        batch.put_message(GROUP, b"hard state".to_vec(), &hard_state)?;
        self.engine.write(&mut batch, true)?;
        Ok(begin.elapsed())
    }
}
