//! What clients notice of snapshots when the state is large: how long writes take with them and without.
//!
//! Three nodes in one process, with logs on disk and the store of `examples/kv_store.rs`, which is filled first. Then writes
//! are measured in turns: one without snapshots, one in which each node makes some. The three nodes share this machine's
//! processors and disk, which servers of their own would not do, so a real cluster notices less.

#![expect(clippy::print_stdout, reason = "a program that measures prints what it found")]

use std::{io::Read, path::Path, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use clap::Parser;
use parking_lot::Mutex;
use quorate::{
    DiskLog, DiskOptions, DiskStorage, GroupId, LogIndex, Membership, NodeId, Options, Replicated as _,
    RestoreError, SnapshotWriter, StateMachine,
    typed::{self, Query, Stored, Typed},
};
use quorate_benches::{Failure, in_process::Cluster};
use quorate_examples::kv_store::{Command, Reply, Store};
use slog::{Discard, Logger, o};

/// How long writes take with snapshots of a large state, and without.
#[derive(Parser)]
struct CommandLine {
    /// How many keys the store holds; a million takes about 200 MB in each of the three nodes.
    #[arg(long, default_value_t = 5_000_000)]
    keys: u64,
    /// How many times each of the two is measured.
    #[arg(long, default_value_t = 5)]
    turns: usize,
    /// For how long.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// How many writes are in progress at once.
    #[arg(long, default_value_t = 64)]
    outstanding: usize,
    /// How much is applied between two snapshots of a node.
    #[arg(long, default_value_t = 8 << 20)]
    compact_after_bytes: usize,
    /// Cargo gives this to every bench.
    #[arg(long, hide = true)]
    bench: bool,
}

/// A store that outlives the nodes that use it.
#[derive(Clone)]
struct Kept(Arc<Mutex<Typed<Store>>>);

impl StateMachine for Kept {
    type Response = Stored<Reply>;
    type Query = Query<Store>;
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Stored<Reply> {
        self.0.lock().apply(index, command)
    }

    fn query(&self, query: Query<Store>) {
        self.0.lock().query(query);
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.0.lock().snapshot()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        self.0.lock().restore(snapshot)
    }
}

fn main() -> Result<(), Failure> {
    let flags = CommandLine::parse();
    println!("filling three stores with {} keys each", flags.keys);
    let fill = || {
        let mut store = Store::default();
        (0..flags.keys).for_each(|number| drop(store.apply(put(number, "at first"))));
        Kept(Arc::new(Mutex::new(Typed::new(store))))
    };
    let stores: Vec<_> = thread::scope(|scope| {
        let threads = [0; 3].map(|_| scope.spawn(fill));
        let stores =
            threads.into_iter().map(|thread| thread.join().map_err(|_| "a store could not be filled"));
        stores.collect::<Result<_, _>>()
    })?;

    println!(
        "{:<9} {:>9} {:>11} {:>9} {:>9} {:>9} {:>9}",
        "", "made", "writes/s", "p50", "p99", "p99.9", "slowest"
    );
    let mut ratios = Vec::new();
    for turn in 0..flags.turns {
        let mut slow = [0.0; 2];
        // Each is first as often as the other.
        for with_snapshots in [turn % 2 == 1, turn % 2 == 0] {
            slow[usize::from(with_snapshots)] = measure(&flags, &stores, with_snapshots)?;
        }
        ratios.push(slow[1] / slow[0]);
    }
    ratios.sort_by(f64::total_cmp);
    let all: Vec<_> = ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
    let median = all.get(all.len() / 2).map_or("none", String::as_str);
    println!("p99.9 with snapshots, as a multiple of that without: {median} (median of {})", all.join(", "));
    Ok(())
}

/// Writes for a while to a new cluster with these stores; the 99.9th percentile of how long that took, in microseconds.
fn measure(flags: &CommandLine, stores: &[Kept], with_snapshots: bool) -> Result<f64, Failure> {
    let directory = tempfile::tempdir()?;
    let compact_after_bytes = if with_snapshots { flags.compact_after_bytes } else { usize::MAX };
    let mut options = Options { compact_after_bytes, ..Options::default() };
    options.overrides.snapshot_expansion_factor = 0;
    let cluster = Cluster::start_with(&options, |id, voters| {
        let store = stores.get(usize::try_from(id.0)? - 1).ok_or("there is a store for each node")?;
        Ok((store.clone(), log(&directory.path().join(id.to_string()), Membership::of_voters(voters))?))
    })?;
    let mut number = 0u64;
    let write = || {
        // Keys that lie far apart, each as often as any other.
        number += 2_654_435_761;
        // Texts can always be encoded.
        typed::encode(&put(number % flags.keys, "changed")).unwrap_or_default()
    };
    let load = cluster.load_with(flags.outstanding, Duration::from_secs(flags.seconds), write)?;
    let name = if with_snapshots { "snapshots" } else { "none" };
    let at = |percentile| format!("{:.1} ms", load.microseconds_at(percentile) / 1e3);
    let [p50, p99, slow, slowest] = [50.0, 99.0, 99.9, 100.0].map(at);
    let (made, rate) = (cluster.snapshots_made(), load.commits_per_second());
    println!("{name:<9} {made:>9} {rate:>11.0} {p50:>9} {p99:>9} {slow:>9} {slowest:>9}");
    cluster.stop()?;
    Ok(load.microseconds_at(99.9))
}

fn log(path: &Path, initial_members: Membership) -> Result<DiskStorage, Failure> {
    // Each log is new, so it does not matter which node it records.
    let log = DiskLog::open(path, DiskOptions::default(), Logger::root(Discard, o!()))?;
    Ok(log.group(GroupId::MAIN, NodeId(1), initial_members)?)
}

fn put(number: u64, value: &str) -> Command {
    Command::Put { key: format!("user/{number:09}"), value: value.to_owned(), expires: None }
}
