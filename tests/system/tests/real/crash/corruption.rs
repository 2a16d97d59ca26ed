//! Corrupts the logs of real server processes, which must repair them automatically.

use std::{
    fs,
    ops::{Range, RangeInclusive},
    path::PathBuf,
    thread,
};

use crash::{
    registers::{Command, Registers},
    servers::Servers,
};
use quorate::log::{FileSystem as _, LocalFileSystem, OpenMode};
use quorate::{Client, log::inspect};
use tempfile::TempDir;

use crate::support::{MILLISECOND, REAL_TIMEOUT, wait_until};

const PAGE: usize = 4096;

struct Cluster {
    servers: Servers,
    client: Client<Registers>,
    _directory: TempDir,
}

/// Returns the value of a register. Its encoding occurs nowhere else in a log.
const fn value(register: u64) -> u64 {
    0x5a5a_5a5a_5a5a_0000 | register
}

impl Cluster {
    /// Starts three servers, which all have the first ten registers.
    fn new() -> Self {
        Self::with(&[])
    }

    /// Like [`new`](Self::new), with these arguments for the servers.
    fn with(arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        let (directory, program) = (tempfile::tempdir().unwrap(), env!("CARGO_BIN_EXE_crash-test").into());
        let servers = Servers::new(program, directory.path().to_owned(), 3, arguments).unwrap();
        let client = Client::builder(servers.member_addresses()).timeout(REAL_TIMEOUT).build();
        let mut cluster = Self { servers, client, _directory: directory };
        cluster.start(&[1, 2, 3]);
        cluster.write(1..=10);
        cluster.await_registers(&[1, 2, 3], 10);
        cluster
    }

    fn start(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| self.servers.start(*id).unwrap());
    }

    fn kill(&mut self, ids: &[u64]) {
        ids.iter().for_each(|id| assert_eq!(self.servers.kill(*id), None, "n{id} has ended by itself"));
    }

    fn write(&self, registers: RangeInclusive<u64>) {
        for register in registers {
            assert_eq!(self.client.call(Command::Swap { register, value: value(register) }), Ok(0));
        }
    }

    /// Changes a byte of the entry that has written this register.
    fn corrupt_entry(&self, id: u64, register: u64) {
        let encoded = value(register).to_be_bytes();
        let mut flipped = 0;
        for file in fs::read_dir(self.servers.data(id).join("log")).unwrap() {
            let path = file.unwrap().path();
            // Windows does not allow reading a locked file.
            if path.ends_with("lock") {
                continue;
            }
            let bytes = fs::read(&path).unwrap();
            for (at, _) in (0..).zip(bytes.windows(encoded.len())).filter(|(_, bytes)| *bytes == encoded) {
                LocalFileSystem.open(&path, OpenMode::ReadWrite).unwrap().write_all_at(&[0], at).unwrap();
                flipped += 1;
            }
        }
        assert!(flipped > 0, "n{id} has no entry with register {register}");
    }

    /// Returns the path and the contents of the segment that a server is writing.
    fn last_segment(&self, id: u64) -> (PathBuf, Vec<u8>) {
        let files = fs::read_dir(self.servers.data(id).join("log")).unwrap().map(|file| file.unwrap().path());
        let path = files.filter(|path| path.to_string_lossy().contains("segment-")).max().unwrap();
        (path.clone(), fs::read(path).unwrap())
    }

    /// Returns the number of the page in the last segment that has the entry of this register.
    fn page_of(&self, id: u64, register: u64) -> Option<usize> {
        let encoded = value(register).to_be_bytes();
        self.last_segment(id).1.windows(encoded.len()).position(|bytes| bytes == encoded).map(|at| at / PAGE)
    }

    /// Fills these pages of the last segment with `byte`.
    fn fill(&self, id: u64, pages: Range<usize>, byte: u8) {
        let file = LocalFileSystem.open(&self.last_segment(id).0, OpenMode::ReadWrite).unwrap();
        file.write_all_at(&vec![byte; pages.len() * PAGE], (pages.start * PAGE) as u64).unwrap();
    }

    fn snapshots(&self, id: u64) -> Vec<PathBuf> {
        let files = fs::read_dir(self.servers.data(id).join("log")).unwrap().map(|file| file.unwrap().path());
        files
            .filter(|path| path.extension().is_none() && path.to_string_lossy().contains("snapshot-"))
            .collect()
    }

    /// Waits until these servers have applied the registers up to `last`.
    fn await_registers(&mut self, ids: &[u64], last: u64) {
        let expected: Vec<_> = (1..=last).map(|register| format!("{register}={}", value(register))).collect();
        let expected = expected.join(" ");
        for id in ids {
            wait_until(&format!("n{id} has {last} registers"), || {
                self.servers.ask(*id, "values", REAL_TIMEOUT).is_some_and(|values| values.contains(&expected))
            });
        }
    }

    fn await_line(&self, id: u64, text: &str) {
        wait_until(&format!("n{id} logs {text:?}"), || {
            fs::read_to_string(self.servers.log(id)).unwrap().contains(text)
        });
    }
}

impl Drop for Cluster {
    /// Shows the logs of the servers if the test has failed.
    fn drop(&mut self) {
        if thread::panicking() {
            for id in 1..=3 {
                println!("n{id}:\n{}", fs::read_to_string(self.servers.log(id)).unwrap_or_default());
            }
        }
    }
}

#[test]
fn three_servers_with_different_corrupt_entries_repair_each_other() {
    let mut cluster = Cluster::new();
    cluster.kill(&[1, 2, 3]);
    (1..=3).for_each(|id| cluster.corrupt_entry(id, 3 * id));
    cluster.start(&[1, 2, 3]);
    cluster.await_registers(&[1, 2, 3], 10);
    cluster.write(11..=11);
}

#[test]
fn two_corrupt_servers_recover_entries_that_the_third_never_had() {
    let mut cluster = Cluster::new();
    cluster.kill(&[3]);
    cluster.write(11..=70);
    cluster.kill(&[1, 2]);
    cluster.corrupt_entry(1, 30);
    cluster.corrupt_entry(2, 60);
    cluster.start(&[3, 1, 2]);
    cluster.await_registers(&[1, 2, 3], 70);
}

#[test]
fn entry_corrupt_on_both_servers_is_replaced_by_snapshot() {
    let mut cluster = Cluster::new();
    cluster.kill(&[3]);
    cluster.write(11..=40);
    // After a restart, the entries are no longer in memory.
    cluster.kill(&[1, 2]);
    cluster.start(&[1, 2]);
    cluster.await_registers(&[1, 2], 40);
    (1..=2).for_each(|id| cluster.corrupt_entry(id, 30));
    cluster.start(&[3]);
    cluster.await_registers(&[1, 2, 3], 40);
    cluster.kill(&[1, 2, 3]);
    cluster.start(&[1, 2, 3]);
    cluster.await_registers(&[1, 2, 3], 40);
}

/// A server that mistook its corrupt last write for a torn one could elect a leader without an acknowledged command.
#[test]
fn corrupt_last_write_waits_for_intact_peer() {
    let mut cluster = Cluster::new();
    cluster.kill(&[3]);
    cluster.write(11..=11);
    cluster.kill(&[1, 2]);
    cluster.corrupt_entry(2, 11);
    cluster.start(&[2, 3]);
    cluster.await_line(2, "has an intact copy; start n");
    cluster.start(&[1]);
    cluster.await_registers(&[1, 2, 3], 11);
}

#[test]
fn corrupt_snapshots_are_replaced_from_live_state() {
    let mut cluster = Cluster::new();
    cluster.kill(&[3]);
    let swap = |register| cluster.client.call_async(Command::Swap { register, value: value(register) });
    (11..=600)
        .map(swap)
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|mut call| assert_eq!(call.wait(REAL_TIMEOUT), Ok(0)));
    for id in 1..=2 {
        wait_until("there is a snapshot", || !cluster.snapshots(id).is_empty());
        for path in cluster.snapshots(id) {
            // The server may have replaced this one meanwhile.
            let _corrupt = LocalFileSystem
                .open(&path, OpenMode::ReadWrite)
                .and_then(|file| file.write_all_at(b"damage", 300));
        }
    }
    cluster.start(&[3]);
    cluster.await_registers(&[1, 2, 3], 600);
    cluster.kill(&[1, 2, 3]);
    cluster.start(&[1, 2, 3]);
    cluster.await_registers(&[1, 2, 3], 600);
}

/// Has n1 and n2 acknowledge writes without n3, kills both, and calls `corruption` to modify n2's last
/// segment. The callback receives the page number of the last entry and the segment's contents from 20 writes
/// earlier. No write may be lost when n1 restarts last.
fn start_the_intact_server_last(corruption: impl Fn(&Cluster, usize, &[u8]), warning: &str) {
    let mut cluster = Cluster::new();
    cluster.kill(&[3]);
    let mut last = 10;
    let (page, earlier) = loop {
        let (path, earlier) = cluster.last_segment(2);
        cluster.write(last + 1..=last + 20);
        last += 20;
        if let Some(page) =
            cluster.page_of(2, last).filter(|page| *page > 3 && path == cluster.last_segment(2).0)
        {
            break (page, earlier);
        }
    };
    cluster.kill(&[1, 2]);
    corruption(&cluster, page, &earlier);
    cluster.start(&[2, 3]);
    cluster.await_line(2, warning);
    cluster.start(&[1]);
    cluster.await_registers(&[1, 3], last);
}

#[test]
fn zeroed_log_tail_waits_for_intact_peer() {
    start_the_intact_server_last(
        |cluster, page, _| cluster.fill(2, page - 1..page + 1, 0),
        "has an intact copy; start n",
    );
}

#[test]
fn startup_fails_after_losing_all_recent_writes() {
    let corruption = |cluster: &Cluster, _, earlier: &[u8]| {
        let now = cluster.last_segment(2).1;
        let pages = now.chunks(PAGE).zip(earlier.chunks(PAGE)).enumerate();
        pages
            .filter(|(_, (now, earlier))| now != earlier)
            .for_each(|(page, _)| cluster.fill(2, page..page + 1, 0));
    };
    start_the_intact_server_last(corruption, "is corrupt at offset");
}

#[test]
fn lost_page_before_a_torn_write_is_treated_as_corruption() {
    let corruption = |cluster: &Cluster, page, _: &[u8]| {
        cluster.fill(2, page..page + 1, 0);
        cluster.fill(2, page + 1..page + 2, b'x');
    };
    start_the_intact_server_last(corruption, "has an intact copy; start n");
}

#[test]
fn servers_can_restart_after_repairing_several_ranges_online() {
    let mut cluster = Cluster::with(&["--scrub"]);
    cluster.write(11..=70);
    cluster.await_registers(&[1, 2, 3], 70);
    // The data zone begins with the third page, so the last range has both copies of the first records.
    for pages in [2..3, 3..4, 2..6, 0..4] {
        for id in [2, 3] {
            cluster.fill(id, pages.clone(), 0);
        }
        for id in [2, 3] {
            wait_until("the log is repaired", || {
                // Each inspection reads the whole log.
                thread::sleep(50 * MILLISECOND);
                !inspect(&cluster.servers.data(id).join("log")).unwrap().is_corrupt()
            });
        }
    }
    cluster.kill(&[1, 2, 3]);
    cluster.start(&[2, 3]);
    cluster.await_registers(&[2, 3], 70);
}
