//! Tests that a cluster with a low file descriptor limit stays available during a connection flood.

use std::{
    collections::VecDeque,
    fs,
    io::Write as _,
    net::{SocketAddr, TcpStream},
    ops::RangeInclusive,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use crash::{
    registers::{Command, Registers},
    servers::Servers,
};
use quorate::Client;

use crate::support::{REAL_TIMEOUT, assert_contains, endpoints::Hello};

/// How many files each server may open. Its connections alone could need more.
const DESCRIPTORS: u32 = 150;
/// How many connections of each kind are kept open to each server, if it accepts them.
const HELD: usize = 100;
/// How many clients write at the same time.
const WRITERS: usize = 10;

/// The purpose of a connection, as in `docs/wire-format.md`.
const MESSAGES: u8 = 1;
const VISIT: u8 = 4;

/// Creates a program that starts a server with this limit.
fn limited(directory: &Path) -> PathBuf {
    let script = directory.join("server");
    let program = env!("CARGO_BIN_EXE_crash-test");
    let text = format!("#!/bin/sh\nulimit -n {DESCRIPTORS}\nexec '{program}' \"$@\"\n");
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    script
}

/// Returns the hello with which node `own` calls node `to`. All ids are 0 for a client.
fn hello(purpose: u8, cluster: u64, own: u64, to: u64) -> Vec<u8> {
    Hello { word: purpose, cluster, node: own, incarnation: own, other: to, life: own, ..Hello::GOOD }
        .to_bytes()
}

/// Returns the hello of an unknown node.
fn false_peer(cluster: u64, to: u64) -> Vec<u8> {
    static INVENTED: AtomicU64 = AtomicU64::new(1000);
    hello(MESSAGES, cluster, INVENTED.fetch_add(1, Ordering::Relaxed), to)
}

/// Opens connections again and again, sends `hello` on each, and keeps as many open as possible.
fn crowd(address: &str, hello: impl Fn() -> Vec<u8>, stop: &AtomicBool) {
    let address: SocketAddr = address.parse().unwrap();
    let mut held = VecDeque::new();
    while !stop.load(Ordering::Relaxed) {
        if let Ok(mut socket) = TcpStream::connect_timeout(&address, Duration::from_millis(100)) {
            // If a connection was closed, it is replaced.
            let _said = socket.write_all(&hello());
            held.push_back(socket);
        }
        if held.len() > HELD {
            held.pop_front();
        }
        thread::sleep(Duration::from_millis(3));
    }
}

/// Stops these connections when it is dropped, even after a panic.
struct Leaves<'a>(&'a AtomicBool);

impl Drop for Leaves<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes the number five times, so that the log often needs new files.
fn write(client: &Client<Registers>, number: u64) -> Result<(), String> {
    let calls = [(); 5].map(|()| client.call_async(Command::Swap { register: number, value: number }));
    let written = calls.into_iter().try_for_each(|mut call| call.wait(REAL_TIMEOUT).map(drop));
    written.map_err(|error| format!("write {number}: {error}"))
}

/// Writes all these numbers, several at a time.
fn write_at_once(client: &Client<Registers>, numbers: RangeInclusive<u64>) -> Result<(), String> {
    thread::scope(|scope| {
        let part = |writer| {
            let mut own = numbers.clone().skip(writer).step_by(WRITERS);
            scope.spawn(move || own.try_for_each(|number| write(client, number)))
        };
        let writing: Vec<_> = (0..WRITERS).map(part).collect();
        writing.into_iter().try_for_each(|writer| writer.join().unwrap())
    })
}

#[test]
fn cluster_survives_descriptor_exhaustion_by_fake_peers_and_idle_clients() {
    let directory = tempfile::tempdir().unwrap();
    let program = limited(directory.path());
    let mut servers = Servers::new(program, directory.path().to_owned(), 3, Vec::new()).unwrap();
    (1..=3).for_each(|id| servers.start(id).unwrap());
    let addresses = servers.member_addresses();
    let client = Client::<Registers>::builder(&addresses).timeout(REAL_TIMEOUT).build();
    write(&client, 0).unwrap();
    let cluster = client.cluster_id().unwrap();

    let stop = AtomicBool::new(false);
    let (written, ended) = thread::scope(|scope| {
        for (id, address) in (1..).zip(&addresses) {
            let stop = &stop;
            scope.spawn(move || crowd(address, || false_peer(cluster, id), stop));
            scope.spawn(move || crowd(address, Vec::new, stop));
            scope.spawn(move || crowd(address, || hello(VISIT, 0, 0, 0), stop));
        }
        let _leaves = Leaves(&stop);
        thread::sleep(Duration::from_secs(1));
        let mut written = write_at_once(&client, 1..=500);
        let mut ended = servers.ended();
        if written.is_ok() {
            // A restarted server must get its connections, although others use as many as they can. Without this server
            // there is no quorum, because another one is down too.
            servers.kill(3);
            servers.start(3).unwrap();
            servers.kill(2);
            written = (501..=530).try_for_each(|number| write(&client, number));
        }
        ended.extend(servers.ended());
        (written, ended)
    });
    let log = |(id, status)| {
        let text = fs::read_to_string(servers.log(id)).unwrap();
        let end: Vec<_> = text.lines().rev().take(5).collect();
        format!("n{id} has ended ({status}): {end:#?}")
    };
    assert_eq!(ended.into_iter().map(log).collect::<Vec<_>>(), Vec::<String>::new());
    assert_eq!(written, Ok(()));
    // The server must say that it has reached its connection limit.
    assert_contains(
        &fs::read_to_string(servers.log(1)).unwrap(),
        "peer connections are in use; raise `ulimit -n`",
    );
}
