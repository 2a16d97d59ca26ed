//! The guide's page on updates: three servers as processes, and three versions of their program, one after the other.

#![expect(unreachable_pub, reason = "the guide shows the three programs as a user would write them")]

mod mixed;
mod version_1;
mod version_2;
mod version_3;

use std::{
    env,
    fmt::Debug,
    io::{BufRead, BufReader, Lines, Write as _, stdin},
    path::Path,
    process::{Child, ChildStdout, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use quorate::{Client, Consistency, Replicated, Server};

use crate::{
    log::Log,
    server::{free_addresses, server, start},
    wait::{PATIENCE, wait_until},
};

/// The variable that tells a process what to run: the version of the program, the directory, the address of the server,
/// and the addresses of all servers.
const ORDER: &str = "QUORATE_TEST_PROGRAM";

/// A server that runs in a separate process.
struct Process {
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts this version of the program as the server at `addresses[at]`.
    fn start(version: u32, data: &Path, addresses: &[String; 3], at: usize) -> Self {
        let directory = data.join(at.to_string());
        let order = format!("{version} {} {} {}", directory.display(), addresses[at], addresses.join(","));
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["program_versions::the_program", "--exact", "--ignored", "--nocapture"])
            .env(ORDER, order)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let answers = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, answers }
    }

    /// Returns the next line that the program prints.
    fn hear(&mut self) -> String {
        let lines = self.answers.by_ref().map(|line| line.unwrap());
        lines.filter_map(|line| line.strip_prefix("> ").map(str::to_owned)).next().unwrap_or_default()
    }

    fn ask(&mut self, question: &str) -> String {
        writeln!(self.child.stdin.as_ref().unwrap(), "{question}").unwrap();
        self.hear()
    }

    fn stop(&mut self) {
        assert_eq!(self.ask("stop"), "stopped");
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended.
        let _killed = self.child.kill();
        let _ended = self.child.wait();
    }
}

#[test]
#[ignore = "this is no test, but what the processes of the test below run"]
fn the_program() {
    let order = env::var(ORDER).unwrap();
    let order: Vec<_> = order.split(' ').collect();
    match order[0] {
        "1" => run::<version_1::Points>(&order[1..]),
        "2" => run::<version_2::Points>(&order[1..]),
        _ => run::<version_3::Points>(&order[1..]),
    }
}

#[expect(clippy::print_stdout, reason = "the test reads what the server prints")]
fn run<Points: Replicated + Default + Debug>(order: &[&str]) {
    let builder = Server::open(order[0]).listen(order[1]).cluster(order[2].split(','));
    // So that servers also learn from snapshots in which version the state is.
    let builder = builder.configure(|config| {
        config.node.compact_after_bytes = 2_000;
        config.node.keep_entries = 10;
    });
    let server = match builder.start(Points::default()) {
        Ok(server) => server,
        Err(error) => return println!("> {error}"),
    };
    println!("> started");
    for question in stdin().lines() {
        match question.unwrap().as_str() {
            "version" => println!("> {}", server.state_version()),
            "catch up" => println!("> {:?}", server.read(|_| "it is current")),
            "why it stops" => println!("> {}", server.wait()),
            "state" => println!(
                "> {:?}",
                server.with_consistency(Consistency::Local).read(|state| state.clone()).unwrap()
            ),
            _ => {
                server.stop().unwrap();
                return println!("> stopped");
            }
        }
    }
}

/// Buys something for 150 cents again and again, and reports the first time. Returns how many points each time has
/// brought.
fn buy(addresses: &[String; 3], has_begun: &AtomicBool, is_over: &AtomicBool) -> Vec<u64> {
    let client = Client::<version_1::Points>::builder(addresses.clone()).timeout(PATIENCE).connect();
    let (mut balance, mut points) = (0, Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        let new = client.call(version_1::Command::Buy { cents: 150 }).unwrap();
        points.push(new - balance);
        balance = new;
        has_begun.store(true, Ordering::Relaxed);
        thread::sleep(Duration::from_millis(5));
    }
    points
}

/// Ends the client when it is dropped.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn servers_go_over_to_new_versions_together_while_a_client_writes() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let start = |version, at| Process::start(version, data.path(), &addresses, at);
    let mut servers = [0, 1, 2].map(|at| start(1, at));
    servers.iter_mut().for_each(|server| assert_eq!(server.hear(), "started"));

    let client = Client::<version_3::Points>::builder(addresses.clone()).timeout(PATIENCE).connect();
    let redeem = || client.call_async(version_3::Command::Redeem { points: 1 });
    let (has_begun, is_over, buyers) = (AtomicBool::new(false), AtomicBool::new(false), addresses.clone());
    let (points, balance) = thread::scope(|scope| {
        // Also if this test fails, the client stops.
        let stop = Stop(&is_over);
        let buying = scope.spawn(|| buy(&buyers, &has_begun, &is_over));
        wait_until("something was bought with the first version", || has_begun.load(Ordering::Relaxed));
        for version in [2, 3] {
            // The first two servers are rolled back once, before the last one has run the new program.
            let earlier = version - 1;
            for (at, program) in [
                (0, version),
                (1, version),
                (0, earlier),
                (1, earlier),
                (0, version),
                (1, version),
                (2, version),
            ] {
                let server = &mut servers[at];
                assert_eq!(server.ask("version"), earlier.to_string(), "not all know version {version}");
                // In the end, the state shows that this has never taken effect.
                assert!(redeem().wait(Duration::from_millis(100)).is_err());
                server.stop();
                *server = start(program, at);
                assert_eq!(server.hear(), "started");
                assert_eq!(server.ask("catch up"), "Ok(\"it is current\")");
            }
            wait_until("the new version has begun everywhere", || {
                servers.iter_mut().all(|server| server.ask("version") == version.to_string())
            });
        }
        drop(stop);
        (buying.join().unwrap(), redeem().wait(PATIENCE).unwrap())
    });

    // Each version has had its time, and none has come back.
    assert!(points.contains(&1) && points.contains(&2) && points.is_sorted(), "{points:?}");
    assert_eq!(balance, points.iter().sum::<u64>() - 1);
    let state = format!("V3 {{ balance: {balance}, redeemed: 1 }}");
    wait_until("all states are equal", || servers.iter_mut().all(|server| server.ask("state") == state));

    servers[0].stop();
    // The switch is in its snapshot, or still in its log.
    let mut outdated = start(2, 0);
    let mut error = outdated.hear();
    if error == "started" {
        error = outdated.ask("why it stops");
    }
    assert!(
        error.contains("version 3 of the state, and this program supports it only up to version 2"),
        "{error}"
    );
}

#[test]
fn a_group_gets_no_replica_where_the_program_is_too_old_for_its_state() {
    let (data, addresses, log) = (tempfile::tempdir().unwrap(), free_addresses::<4>(), Log::default());
    let builder = |address: &String| server(data.path(), address).cluster(&addresses).logger(log.logger());
    let mut servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
    let points = |server: &Server<_>| {
        let group = server.group("points").on(&addresses[..3]).timeout(PATIENCE);
        group.start(version_2::Points::default()).unwrap().with_timeout(PATIENCE)
    };
    let groups = [0, 1, 2].map(|at| points(&servers[at]));
    let outdated = servers[3].group("points").timeout(PATIENCE).start(version_1::Points::default()).unwrap();
    wait_until("version 2 has begun", || groups.iter().all(|group| group.state_version() == 2));
    assert_eq!(groups[0].call(version_2::Command::Buy { cents: 150 }).unwrap(), 2);

    let error = servers[0]
        .admin()
        .group("points")
        .replica(&addresses[2])
        .move_to(&addresses[3])
        .wait(PATIENCE)
        .unwrap_err()
        .to_string();
    assert!(error.contains("the program on n4 supports it only up to version 1"), "{error}");
    assert!(outdated.status().is_none());

    // When a server leaves, the catalogue chooses another one for its replica, and does not know the programs.
    let mut removal = servers[0].admin().remove(&addresses[2]);
    wait_until("the log says why the group keeps its members", || log.count("supports it only up to") > 0);
    assert_eq!(groups[0].call(version_2::Command::Buy { cents: 150 }).unwrap(), 4);
    drop(outdated);
    servers[3].stop().unwrap();
    servers[3] = builder(&addresses[3]).start(Default::default()).unwrap();
    let updated = points(&servers[3]);
    removal.wait(PATIENCE).unwrap();
    assert!(updated.status().is_some());
    assert_eq!(updated.call(version_2::Command::Buy { cents: 150 }).unwrap(), 6);
}
