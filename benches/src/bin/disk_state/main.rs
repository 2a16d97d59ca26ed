//! `cargo run --release -p quorate-benches --bin disk_state -- --mib 10240`: measures a server with a large state, on
//! disk and in memory.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

#[path = "../../../../examples/ledger/ledger.rs"]
mod ledger;

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{self, TryRecvError},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use quorate::{
    Pending, Replicated, Server, ServerBuilder,
    typed::{OnDisk, State},
};
use quorate_benches::Failure;
use serde::{Deserialize, Serialize};

use ledger::{Command, Ledger, Posting};

/// The number of commands that are sent before the first one is answered.
const OUTSTANDING: usize = 256;
const PATIENCE: Duration = Duration::from_secs(3_600);

/// Fills a ledger on disk, restarts its server, writes beside a slow read, and lets another server join while writes
/// continue
#[derive(Parser)]
struct Arguments {
    /// The size of the ledger on disk, in MiB
    #[arg(long, default_value_t = 1_024)]
    mib: u64,
    /// The size of a ledger in memory, for comparison. With 0, there is none
    #[arg(long, default_value_t = 256)]
    memory_mib: u64,
    /// The size of a posting, in bytes
    #[arg(long, default_value_t = 1_024)]
    bytes: usize,
    /// How long the slow read takes, in seconds
    #[arg(long, default_value_t = 15)]
    read_seconds: u64,
    /// The data directory of the servers. It should be on the disk that you want to measure, with four times as much
    /// free space as the ledger's file needs
    #[arg(long, default_value = "target/disk_state")]
    directory: PathBuf,
}

/// The same ledger in memory.
#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory(Vec<String>);

impl Replicated for InMemory {
    type Command = String;
    type Reply = usize;

    fn apply(&mut self, purpose: String) -> usize {
        self.0.push(purpose);
        self.0.len()
    }
}

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let directory = &arguments.directory;
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    arguments.run()?;
    Ok(fs::remove_dir_all(directory)?)
}

impl Arguments {
    fn run(&self) -> Result<(), Failure> {
        let purpose = "x".repeat(self.bytes);
        if self.memory_mib > 0 {
            let in_memory = builder(&self.directory.join("memory")).start(InMemory::default())?;
            fill("in memory, with snapshots", &in_memory, self.memory_mib << 20, self.bytes, || {
                purpose.clone()
            })?;
        }

        let first = self.directory.join("1");
        let server = start(builder(&first).listen("127.0.0.1:0"))?;
        fill("on disk", &server, self.mib << 20, self.bytes, || post(&purpose))?;
        let address = address_of(&server);
        drop(server);

        let begin = Instant::now();
        let server = start(builder(&first).listen(address))?;
        let balance = server.read(|ledger| ledger.balance("ada").unwrap_or_default())?;
        println!(
            "start with {balance} postings: {:.2} s until the first read",
            begin.elapsed().as_secs_f64()
        );

        self.read_slowly(&server, &purpose)?;
        let copy = copy_and_sync(&first.join("states/0-1/ledger.redb"), &self.directory.join("copy"))?;
        self.join(&server, &purpose, copy)
    }

    /// Writes one command at a time while a read keeps its view open.
    fn read_slowly(&self, server: &Server<OnDisk<Ledger>>, purpose: &str) -> Result<(), Failure> {
        let (lasts, (begun, has_begun)) = (Duration::from_secs(self.read_seconds), mpsc::channel());
        let mut read = server.read_async(move |ledger| {
            let before = (begun.send(()), ledger.balance("ada").ok()).1;
            thread::sleep(lasts);
            before == ledger.balance("ada").ok()
        });
        has_begun.recv()?;
        let (mut writes, mut longest) = (0, Duration::ZERO);
        // The closure drops its sender when it ends.
        while has_begun.try_recv() == Err(TryRecvError::Empty) {
            let begin = Instant::now();
            server.call(post(purpose))?;
            (writes, longest) = (writes + 1, longest.max(begin.elapsed()));
        }
        let view = if read.wait(PATIENCE)? { "did not change" } else { "HAS CHANGED" };
        println!(
            "read of {lasts:?}: its view {view}; {writes} writes meanwhile, the slowest took {longest:.1?}"
        );
        Ok(())
    }

    /// Lets another server join while a client writes. `copy` is the time that copying the file takes.
    fn join(&self, server: &Server<OnDisk<Ledger>>, purpose: &str, copy: Duration) -> Result<(), Failure> {
        let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
        let address = address_of(server);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    if server.call(post(purpose)).is_ok() {
                        written.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
            let begin = Instant::now();
            let joined = self.join_and_read(address);
            let seconds = begin.elapsed().as_secs_f64();
            let rate = written.load(Ordering::Relaxed) as f64 / seconds;
            is_over.store(true, Ordering::Relaxed);
            // The last write needs both servers, so the new one must still run.
            writer.join().map_err(|_| "the writer has panicked")?;
            let (joined, balance) = joined?;
            if joined.status().counters.snapshots_restored == 0 {
                println!("the new server has got the log and no snapshot: choose a larger ledger");
            }
            println!(
                "join with {balance} postings: {seconds:.1} s until the first read ({:.1} times the copy), with {rate:.0} \
                 writes/s meanwhile",
                seconds / copy.as_secs_f64()
            );
            Ok(())
        })
    }

    /// Starts a second server, and returns it with the number of postings as soon as it can read them.
    fn join_and_read(&self, address: String) -> Result<(Server<OnDisk<Ledger>>, i64), Failure> {
        let joined = start(builder(&self.directory.join("2")).listen("127.0.0.1:0").join(address))?;
        let balance = joined.read(|ledger| ledger.balance("ada"))??;
        Ok((joined, balance))
    }
}

/// Measures how long it takes to copy a file, and to make the copy durable.
fn copy_and_sync(from: &Path, to: &Path) -> Result<Duration, Failure> {
    let (begin, mut copy) = (Instant::now(), fs::File::create(to)?);
    // With a buffer in between, the file system cannot share the blocks of the two files.
    let mut source =
        io::BufReader::with_capacity(1 << 20, Box::new(fs::File::open(from)?) as Box<dyn io::Read>);
    let bytes = io::copy(&mut source, &mut copy)?;
    copy.sync_all()?;
    let took = begin.elapsed();
    fs::remove_file(to)?;
    println!("copy and sync of the ledger's file of {} MiB: {:.1} s", bytes >> 20, took.as_secs_f64());
    Ok(took)
}

fn builder<R: State>(directory: &Path) -> ServerBuilder<R> {
    // With a short log, a new server needs a snapshot even if the postings are few and large.
    Server::open(directory).configure(|config| config.node.keep_entries = 16)
}

fn start(builder: ServerBuilder<OnDisk<Ledger>>) -> Result<Server<OnDisk<Ledger>>, Failure> {
    Ok(builder.start(OnDisk::new(Ledger::open))?.with_timeout(PATIENCE))
}

/// Returns the address of the only server of a cluster.
fn address_of(server: &Server<OnDisk<Ledger>>) -> String {
    server.addresses().first().map(|(_, address)| address.clone()).unwrap_or_default()
}

fn post(purpose: &str) -> Command {
    Command::Post(Posting { account: "ada".to_owned(), amount: 1, purpose: purpose.to_owned() })
}

/// Writes so many bytes, and prints how many bytes were written to the disk for them.
fn fill<R: State>(
    what: &str,
    server: &Server<R>,
    total: u64,
    bytes: usize,
    command: impl Fn() -> R::Command,
) -> Result<(), Failure> {
    let (begin, written) = (Instant::now(), bytes_written()?);
    let mut under_way = VecDeque::<Pending<R::Reply>>::new();
    for _ in 0..total / bytes as u64 {
        if under_way.len() == OUTSTANDING
            && let Some(mut first) = under_way.pop_front()
        {
            first.wait(PATIENCE)?;
        }
        under_way.push_back(server.call_async(command()));
    }
    under_way.iter_mut().try_for_each(|call| call.wait(PATIENCE).map(drop))?;
    let (seconds, written) = (begin.elapsed().as_secs_f64(), bytes_written()? - written);
    println!(
        "{what}: {} MiB in {seconds:.1} s, {:.2} bytes written to disk for each byte",
        total >> 20,
        written as f64 / total as f64
    );
    Ok(())
}

/// Returns how many bytes this process has written to disks.
fn bytes_written() -> Result<u64, Failure> {
    let text = fs::read_to_string("/proc/self/io")?;
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    Ok(line.ok_or("this system does not say how much a process writes")?.parse()?)
}
