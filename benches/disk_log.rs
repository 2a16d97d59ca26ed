//! Benchmarks the on-disk log in isolation: its overhead over the raw disk, and how long it takes to open.
//!
//! Each round stages and syncs a batch, interleaved with a write and fsync of the same number of bytes to a
//! prewritten file, which is the minimum that any log must do. The result is the median ratio of the two,
//! because absolute disk speed is meaningless on a shared machine. Opening is measured in a separate process,
//! on logs whose writer was killed: one with a million entries in one group, and one with a gigabyte across
//! ten thousand groups. The argument `open` runs only the last measurement.
//!
//! Run with `cargo bench -p quorate-benches --bench disk_log`. `QUORATE_BENCH_DIRECTORY` selects the disk.
//! The default is the build directory.
#![expect(clippy::print_stdout, clippy::unwrap_used, reason = "a program that measures and prints")]

use std::{
    fs,
    hint::black_box,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{
    GroupId, NodeId,
    consensus::{LogIndex, Membership, Ready, Storage as _, StorageWriter as _},
    log::{DiskLog, DiskOptions, DiskStorage},
    logging,
};
use quorate_benches::disk::{self, RawFile, frame_bytes};

const ENTRY_BYTES: usize = 256;
const REOPENED_ENTRIES: u64 = 1_000_000;
const GROUPS: u32 = 10_000;
const ENTRIES_PER_GROUP: u64 = 368;

fn main() {
    // Cargo appends `--bench`.
    let arguments: Vec<_> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["write-and-die", directory] => write_and_die(Path::new(directory)),
        ["reopen", directory] => reopen(Path::new(directory)),
        ["write-groups-and-die", directory] => write_groups_and_die(Path::new(directory)),
        ["reopen-groups", directory] => reopen_groups(Path::new(directory)),
        ["open"] => open_only(),
        _ => compare_and_reopen(),
    }
}

fn benchmark_directory() -> PathBuf {
    let parent = std::env::var_os("QUORATE_BENCH_DIRECTORY")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target"), PathBuf::from);
    let directory = parent.join(format!("disk_log-{}", std::process::id()));
    fs::create_dir_all(&directory).unwrap();
    directory
}

fn compare_and_reopen() {
    let directory = benchmark_directory();
    for (batch, rounds) in [(1, 1000), (16, 800), (256, 400)] {
        compare(&directory, batch, rounds);
    }
    measure_reopening(&directory.join("reopened"), ["write-and-die", "reopen"]);
    measure_reopening(&directory.join("groups"), ["write-groups-and-die", "reopen-groups"]);
    fs::remove_dir_all(&directory).unwrap();
}

/// Measures only opening the multi-group log, which depends more on the code than on the disk.
fn open_only() {
    let directory = benchmark_directory();
    measure_reopening(&directory, ["write-groups-and-die", "reopen-groups"]);
    fs::remove_dir_all(&directory).unwrap();
}

/// Writes batches to the log and to a plain file in turn.
fn compare(directory: &Path, batch: u64, rounds: u64) {
    let mut log = disk::open(&directory.join(format!("log-{batch}"))).unwrap();
    let mut raw = RawFile::create(&directory.join(format!("raw-{batch}"))).unwrap();
    let bytes = frame_bytes(usize::try_from(batch).unwrap(), ENTRY_BYTES);
    let (mut log_times, mut raw_times) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let ready = ready(round * batch + 1, batch);
        let time_log = |log: &mut DiskStorage| time(|| log.write(&ready).unwrap());
        let time_raw = |raw: &mut RawFile| time(|| raw.write(bytes).unwrap());
        // Alternate the order, so that neither always runs right after the other's fsync.
        if round % 2 == 0 {
            log_times.push(time_log(&mut log));
            raw_times.push(time_raw(&mut raw));
        } else {
            raw_times.push(time_raw(&mut raw));
            log_times.push(time_log(&mut log));
        }
    }
    // Compute a ratio per pair, because the machine's background load varies from second to second.
    let pairs = raw_times.iter().zip(&log_times).map(|(raw, log)| raw.as_secs_f64() / log.as_secs_f64());
    let mut ratios: Vec<_> = pairs.collect();
    ratios.sort_by(f64::total_cmp);
    let (log, raw) = (median(&mut log_times), median(&mut raw_times));
    println!(
        "batch {batch:>3}: log {:>7.1} µs, pwrite + fdatasync {:>7.1} µs, ratio {:.2}",
        log.as_secs_f64() * 1e6,
        raw.as_secs_f64() * 1e6,
        ratios[ratios.len() / 2]
    );
}

/// `count` entries from index `first` on, with a hard state.
fn ready(first: u64, count: u64) -> Ready {
    let payload = Bytes::from_static(&[b'x'; ENTRY_BYTES]);
    disk::ready(first, (0..count).map(|_| payload.clone())).unwrap()
}

fn time(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

fn median(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn measure_reopening(directory: &Path, [write, reopen]: [&str; 2]) {
    let program = std::env::current_exe().unwrap();
    let run = |what: &str| Command::new(&program).arg(what).arg(directory).status().unwrap();
    assert!(run(write).success());
    // Open the log as the killed writer left it, then a second time.
    for _ in 0..2 {
        assert!(run(reopen).success());
    }
}

fn write_and_die(directory: &Path) {
    const BATCH: u64 = 1000;
    let mut log = disk::open(directory).unwrap();
    for first in (1..REOPENED_ENTRIES).step_by(usize::try_from(BATCH).unwrap()) {
        log.write(&ready(first, BATCH)).unwrap();
    }
    // Exit without closing the log.
    std::process::exit(0);
}

fn reopen(directory: &Path) {
    let start = Instant::now();
    let log = disk::open(directory).unwrap();
    let wall = start.elapsed();
    let (cpu, resident) = (cpu_seconds(), resident_megabytes());
    assert_eq!(black_box(log.reader().last_index().unwrap()), LogIndex(REOPENED_ENTRIES));
    println!(
        "opening {REOPENED_ENTRIES} entries: {cpu:.2} s of CPU, {:.2} s in all, {resident} MB resident",
        wall.as_secs_f64()
    );
    // Exit without closing the log, so that the next run finds it in the same state.
    std::process::exit(0);
}

fn open_groups(directory: &Path) -> (DiskLog, Vec<DiskStorage>) {
    let initial_members = Membership::of_voters([1, 2, 3].map(NodeId));
    let log = DiskLog::open(directory, DiskOptions::default(), logging::discard()).unwrap();
    let group = |id| log.group(GroupId(id), NodeId(1), initial_members.clone()).unwrap();
    let groups = (0..GROUPS).map(group).collect();
    (log, groups)
}

/// Writes about a gigabyte of entries, interleaved across all groups.
fn write_groups_and_die(directory: &Path) {
    const BATCH: u64 = 8;
    let (_log, mut groups) = open_groups(directory);
    for first in (1..ENTRIES_PER_GROUP).step_by(usize::try_from(BATCH).unwrap()) {
        let ready = ready(first, BATCH);
        for busy in groups.chunks_mut(64) {
            busy.iter_mut().for_each(|log| log.stage(&ready).unwrap());
            busy.iter_mut().for_each(|log| log.sync().unwrap());
        }
    }
    std::process::exit(0);
}

fn reopen_groups(directory: &Path) {
    let before = resident_megabytes();
    let start = Instant::now();
    let (_log, groups) = open_groups(directory);
    let (wall, cpu) = (start.elapsed(), cpu_seconds());
    assert!(groups.iter().all(|log| log.reader().last_index().unwrap() == LogIndex(ENTRIES_PER_GROUP)));
    println!(
        "opening {GROUPS} groups with {ENTRIES_PER_GROUP} entries each: {cpu:.2} s of CPU, {:.2} s in all, {} MB more resident",
        wall.as_secs_f64(),
        resident_megabytes() - before
    );
    std::process::exit(0);
}

/// Returns this thread's user and kernel CPU time. Uses the scheduler's clock, which is finer than clock
/// ticks.
fn cpu_seconds() -> f64 {
    let statistics = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    statistics.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e9
}

fn resident_megabytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}
