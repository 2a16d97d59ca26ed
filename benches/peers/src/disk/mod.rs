//! Benchmarks the on-disk log in isolation. Each batch is staged and synced, interleaved with two baselines:
//!
//! - `raft-engine`: TiKV's log, with its best settings, writing with `sync`. It writes the same entries and
//!   hard state, using the raft-rs entry type that it expects.
//! - `write`: a write and fsync to a plain, prewritten file, of as many bytes as our log writes per batch.
//!   This is the minimum that any log must do, so a ratio of 1 means raw disk speed.
//!
//! Both logs are in their [steady state](steady): they are compacted and write only to recycled files. The
//! timing includes encoding, but not entry creation or compaction. Each round reports its median write,
//! because the disk of a shared machine sometimes stalls.

mod raft_engine;
mod steady;

use std::{
    fmt,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{
    NodeId,
    consensus::{EntryId, Membership, Snapshot, StorageWriter as _},
    log::DiskStorage,
};
use quorate_benches::disk::{self, RawFile, frame_bytes};
use rand::{Rng as _, SeedableRng as _};
use rand_pcg::Pcg64Mcg;
use tempfile::TempDir;

use self::steady::{Compact, SteadyLog};
use crate::{
    Failure, Options, machine,
    report::{Better, Comparison, Row, Spread},
};

const ENTRY_BYTES: usize = 256;
const BATCHES: [usize; 3] = [1, 16, 256];
/// The run time per side and round.
const TURN: Duration = Duration::from_millis(500);
/// Fixed, so that every run uses the same payloads.
const SEED: u64 = 1;
/// Larger than the largest batch, so that consecutive batches differ.
const POOL_BYTES: usize = 1 << 20;

/// The baseline to compare with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    RaftEngine,
    Write,
}

struct Case {
    batch: usize,
    peer: Peer,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = match self.peer {
            Peer::RaftEngine => "raft-engine",
            Peer::Write => "write",
        };
        write!(f, "batch={} peer={peer}", self.batch)
    }
}

/// Measures the time of a synced write, in all cases.
///
/// # Errors
/// If no case is selected, the directory is not on a disk, a write fails, or a log does not reuse its files.
pub fn compare(options: &Options) -> Result<Comparison, Failure> {
    let of_batch = |batch| [Peer::RaftEngine, Peer::Write].map(|peer| Case { batch, peer });
    let cases = options.select(BATCHES.into_iter().flat_map(of_batch))?;
    let file_system = machine::file_system_of(&options.directory);
    if file_system == "tmpfs" {
        return Err(format!(
            "{} is on an in-memory file system; move the repository to a disk",
            options.directory.display()
        )
        .into());
    }
    let directory = TempDir::with_prefix_in("disk-", &options.directory)?;
    let mut payloads = Payloads::new();
    let path = directory.path().join("quorate");
    let mut ours = SteadyLog::warm_up(Log { log: disk::open(&path)?, next: 1 }, &path, &mut payloads)?;
    let path = directory.path().join("raft-engine");
    let mut theirs = SteadyLog::warm_up(raft_engine::Log::open(&path)?, &path, &mut payloads)?;
    let mut raw = Raw(RawFile::create(&directory.path().join("raw"))?);

    let mut rows = Vec::new();
    for batch in BATCHES {
        if cases.iter().any(|case| case.batch == batch) {
            rows.extend(measure(batch, &mut [&mut ours, &mut theirs, &mut raw], &mut payloads, options)?);
        }
    }
    rows.retain(|row| options.selects(&row.case));
    let notes = vec![
        format!("on {file_system}"),
        format!("quorate: {}", ours.finish()?),
        format!("raft-engine: {}", theirs.finish()?),
    ];
    let peer = format!("raft-engine {}, and a bare write", machine::version_of("raft-engine"));
    Ok(Comparison { name: "disk", peer, rows, notes })
}

/// Measures all three writers, interleaved, for one batch size.
fn measure(
    batch: usize,
    writers: &mut [&mut dyn Writer; 3],
    payloads: &mut Payloads,
    options: &Options,
) -> Result<[Row; 2], Failure> {
    let row = |peer| Row::new(Case { batch, peer }.to_string(), "µs/write", Better::Lower);
    let mut rows = [Peer::RaftEngine, Peer::Write].map(row);
    let turn = options.turn(TURN);
    // The disk may still be busy with earlier writes.
    time_writes(batch, turn / 2, writers, payloads)?;
    for _ in 0..options.rounds {
        let [ours, raft_engine, raw] = time_writes(batch, turn, writers, payloads)?;
        for (row, theirs) in rows.iter_mut().zip([raft_engine, raw]) {
            row.ours.push(ours);
            row.theirs.push(theirs);
        }
    }
    Ok(rows)
}

/// Interleaves the writers for `3 * turn`. Returns each writer's median write time in microseconds.
fn time_writes(
    batch: usize,
    turn: Duration,
    writers: &mut [&mut dyn Writer; 3],
    payloads: &mut Payloads,
) -> Result<[f64; 3], Failure> {
    let mut times = [const { Vec::new() }; 3];
    let mut round = 0;
    let begin = Instant::now();
    while begin.elapsed() < 3 * turn {
        for step in 0..3 {
            // Alternate the direction, so that no writer always follows the same writer's fsync.
            let position = if round % 2 == 0 { step } else { 2 - step };
            let entries: Vec<_> = payloads.take(batch).collect();
            let time = writers[(position + round / 2) % 3].write(entries)?;
            times[(position + round / 2) % 3].push(time.as_secs_f64() * 1e6);
        }
        round += 1;
    }
    Ok(times.map(|times| Spread::of(&times).median))
}

/// A log or file that persists entries.
trait Writer {
    /// Writes one entry per payload and returns the time until they were durable.
    fn write(&mut self, payloads: Vec<Bytes>) -> Result<Duration, Failure>;
}

/// The log of this library.
struct Log {
    log: DiskStorage,
    next: u64,
}

impl Writer for Log {
    fn write(&mut self, payloads: Vec<Bytes>) -> Result<Duration, Failure> {
        let count = payloads.len() as u64;
        let ready = disk::ready(self.next, payloads)?;
        self.next += count;
        let begin = Instant::now();
        self.log.write(&ready)?;
        Ok(begin.elapsed())
    }
}

impl Compact for Log {
    fn compact(&mut self, keep: u64) -> Result<(), Failure> {
        let snapshot = Snapshot {
            last: EntryId::new(1, self.next - 1),
            membership: Membership::of_voters([1, 2, 3].map(NodeId)),
            data: Vec::new().into(),
        };
        Ok(self.log.compact(snapshot, keep)?)
    }
}

struct Raw(RawFile);

impl Writer for Raw {
    fn write(&mut self, payloads: Vec<Bytes>) -> Result<Duration, Failure> {
        let begin = Instant::now();
        self.0.write(frame_bytes(payloads.len(), ENTRY_BYTES))?;
        Ok(begin.elapsed())
    }
}

/// An endless source of random payloads.
struct Payloads {
    pool: Bytes,
    offset: usize,
}

impl Payloads {
    fn new() -> Self {
        let mut pool = vec![0; POOL_BYTES];
        Pcg64Mcg::seed_from_u64(SEED).fill_bytes(&mut pool);
        Self { pool: pool.into(), offset: 0 }
    }

    fn take(&mut self, count: usize) -> impl Iterator<Item = Bytes> {
        (0..count).map(|_| {
            let offset = self.offset;
            // Shift by one byte on each wraparound, so that successive passes yield different entries.
            self.offset = (offset + ENTRY_BYTES) % (POOL_BYTES - ENTRY_BYTES - 1);
            self.pool.slice(offset..offset + ENTRY_BYTES)
        })
    }
}
