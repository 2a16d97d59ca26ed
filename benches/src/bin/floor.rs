//! Measures a lower bound on the latency of a replicated put on this machine, using three servers without
//! Raft that only do socket I/O and fsync a file.
//!
//! A client sends 300 bytes to the leader. The leader forwards them to two followers, writes them locally,
//! and responds once one follower has also written them. Two further cases add Quorate's second page write
//! and its thread hand-offs.

#![expect(clippy::print_stdout, reason = "it reports its results")]

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::{fd::AsRawFd as _, unix::fs::FileExt as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, Sender, bounded};
use mio::{Events, Interest, Poll, Token, unix::SourceFd};

const PUT_BYTES: usize = 300;
const PAGE_BYTES: usize = 4096;
const FILE_BYTES: usize = 16 << 20;
const PUTS: usize = 1_000;
const ROUNDS: usize = 7;

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    /// Whether each write includes a page in a distant part of the file, as in Quorate's log.
    has_second_page: bool,
    /// Whether each server passes a put between threads four times, about as often as ours do.
    has_hand_offs: bool,
}

const CASES: [Case; 3] = [
    Case { name: "sockets and one sync", has_second_page: false, has_hand_offs: false },
    Case { name: "with a second page", has_second_page: true, has_hand_offs: false },
    Case { name: "and with hand-offs", has_second_page: true, has_hand_offs: true },
];

struct Server {
    case: Case,
    file: File,
    writes: usize,
    to_helper: Sender<()>,
    from_helper: Receiver<()>,
}

impl Server {
    fn new(case: Case, directory: &Path) -> io::Result<Self> {
        // Like a recycled segment, the file has its blocks already.
        let mut file = tempfile::tempfile_in(directory)?;
        for _ in 0..FILE_BYTES / PAGE_BYTES {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        let (to_helper, jobs) = bounded(1);
        let (reports, from_helper) = bounded(1);
        thread::spawn(move || jobs.iter().try_for_each(|()| reports.send(())));
        Ok(Self { case, file, writes: 0, to_helper, from_helper })
    }

    /// Passes the put to another thread, and gets it back.
    fn hand_off(&self) -> io::Result<()> {
        if self.case.has_hand_offs {
            self.to_helper.send(()).map_err(io::Error::other)?;
            self.from_helper.recv().map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn write(&mut self, put: &[u8]) -> io::Result<()> {
        self.writes += 1;
        self.file.write_all_at(put, (self.writes * PAGE_BYTES) as u64)?;
        if self.case.has_second_page {
            self.file.write_all_at(&put[..8], (FILE_BYTES - PAGE_BYTES) as u64)?;
        }
        self.file.sync_data()
    }

    fn follow(mut self, mut leader: TcpStream) -> io::Result<()> {
        let mut put = [0; PUT_BYTES];
        loop {
            leader.read_exact(&mut put)?;
            self.hand_off()?;
            self.write(&put)?;
            self.hand_off()?;
            leader.write_all(&[1])?;
        }
    }

    fn lead(mut self, mut client: TcpStream, mut followers: [TcpStream; 2]) -> io::Result<()> {
        let mut poll = Poll::new()?;
        for (number, follower) in followers.iter().enumerate() {
            poll.registry().register(
                &mut SourceFd(&follower.as_raw_fd()),
                Token(number),
                Interest::READABLE,
            )?;
            follower.set_nonblocking(true)?;
        }
        let mut events = Events::with_capacity(2);
        let mut acknowledged = [0; 2];
        let mut put = [0; PUT_BYTES];
        loop {
            client.read_exact(&mut put)?;
            self.hand_off()?;
            for follower in &mut followers {
                follower.write_all(&put)?;
            }
            self.write(&put)?;
            while acknowledged.iter().all(|count| *count < self.writes) {
                poll.poll(&mut events, None)?;
                for event in &events {
                    let Token(number) = event.token();
                    acknowledged[number] += followers[number].read(&mut [0; PUTS]).unwrap_or(0);
                }
            }
            self.hand_off()?;
            client.write_all(&[1])?;
        }
    }
}

/// Returns the two ends of a new connection.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let caller = TcpStream::connect(listener.local_addr()?)?;
    let (callee, _) = listener.accept()?;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    Ok((caller, callee))
}

/// Returns the mean put latency. The servers exit when their connections close.
fn measure(case: Case, directory: &Path) -> io::Result<Duration> {
    let start_follower = || {
        let (to_follower, to_leader) = connection()?;
        let server = Server::new(case, directory)?;
        thread::spawn(move || server.follow(to_leader));
        io::Result::Ok(to_follower)
    };
    let followers = [start_follower()?, start_follower()?];
    let (mut to_leader, to_client) = connection()?;
    let leader = Server::new(case, directory)?;
    thread::spawn(move || leader.lead(to_client, followers));
    let begin = Instant::now();
    for _ in 0..PUTS {
        to_leader.write_all(&[7; PUT_BYTES])?;
        to_leader.read_exact(&mut [0])?;
    }
    Ok(begin.elapsed().div_f64(PUTS as f64))
}

fn main() -> io::Result<()> {
    // The `target` directory must be on a real disk.
    let program = std::env::current_exe()?;
    let directory = program.parent().ok_or(io::ErrorKind::NotFound)?;
    let mut times = CASES.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (case, times) in CASES.iter().zip(&mut times) {
            times.push(measure(*case, directory)?);
        }
    }
    for (case, mut times) in CASES.iter().zip(times) {
        times.sort();
        let [least, median, most] = [0, ROUNDS / 2, ROUNDS - 1].map(|rank| times[rank].as_secs_f64() * 1e3);
        println!("{:<22} {median:.2} ms ({least:.2}–{most:.2})", case.name);
    }
    Ok(())
}
