//! A thousand counters on three servers, each in its own Raft group. One of the servers is killed and restarted.
//!
//! Run it with `cargo run --release --example thousand_counters`. It exits by itself.
#![expect(clippy::print_stdout, reason = "it is there to be watched")]

use std::{
    error::Error,
    io::{IsTerminal as _, stdout},
    panic::resume_unwind,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread::{self, sleep},
    time::Duration,
};

use quorate::{Group, Replicated, Server, logging};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
struct Count;

impl Replicated for Counter {
    type Command = Count;
    type Reply = u64;

    fn apply(&mut self, _: Count) -> u64 {
        self.0 += 1;
        self.0
    }
}

type Failure = Box<dyn Error + Send + Sync>;

const ADDRESSES: [&str; 3] = ["127.0.0.1:7421", "127.0.0.1:7422", "127.0.0.1:7423"];

/// Starts a server with all counters. The other servers do the same, and each has a replica of each counter.
fn start(data: &Path, address: &str) -> Result<(Server<()>, Vec<Group<Counter>>), Failure> {
    let server = Server::open(data.join(address))
        .listen(address)
        .cluster(ADDRESSES)
        // Log messages would appear in the middle of the table.
        .logger(logging::discard())
        // A server that stops does not transfer its leadership first, so stopping it is like killing it.
        .configure(|config| config.node.stop_transfer_ticks = 0)
        .start(())?;
    let others = (1..1_000).map(|n| format!("counter {n}"));
    let counters = server.group("counter 0").and(others).start_all(|_name| Counter::default())?;
    Ok((server, counters))
}

fn main() -> Result<(), Failure> {
    let data = tempfile::tempdir()?;
    println!("Three servers start a thousand counters ...");
    let started = thread::scope(|scope| {
        let starting = ADDRESSES.map(|address| scope.spawn(|| start(data.path(), address)));
        starting.map(|server| server.join().unwrap_or_else(|panic| resume_unwind(panic)))
    });
    let [first, second, _third] = started;
    let ((server, counters), (second, _)) = (first?, second?);

    let (is_over, values) =
        (AtomicBool::new(false), counters.iter().map(|_| AtomicU64::new(0)).collect::<Vec<_>>());
    thread::scope(|scope| {
        for client in 0..8 {
            let (counters, values, is_over) = (&counters, &values, &is_over);
            scope.spawn(move || count(client, counters, values, is_over));
        }
        let scenes = || -> Result<(), Failure> {
            watch(
                &server,
                &values,
                "Each digit is a counter's last one. Its color tells which server leads.",
                5,
            );
            second.stop()?;
            watch(&server, &values, "The second server is killed. The others take over its counters.", 5);
            let (_second, _) = start(data.path(), ADDRESSES[1])?;
            watch(&server, &values, "The second server is back, and gets what it has missed.", 5);
            server.balance_leaders().wait(Duration::from_secs(60))?;
            watch(&server, &values, "All servers lead again.", 5);
            Ok(())
        };
        let result = scenes();
        is_over.store(true, Relaxed);
        result
    })
}

/// A client. It increments one counter after another, and stores the results.
fn count(client: usize, counters: &[Group<Counter>], values: &[AtomicU64], is_over: &AtomicBool) {
    // This visits all counters in a scattered order.
    let turns = (client..).step_by(617).map(|turn| turn % counters.len());
    for n in turns.take_while(|_| !is_over.load(Relaxed)) {
        // While a counter has no leader, the call waits for the next one.
        if let Ok(value) = counters[n].call(Count) {
            values[n].fetch_max(value, Relaxed);
        }
    }
}

/// Shows all counters for this number of seconds.
fn watch(server: &Server<()>, values: &[AtomicU64], scene: &str, seconds: u64) {
    let is_terminal = stdout().is_terminal();
    let frames = if is_terminal { 10 } else { 1 };
    for frame in 0..seconds * frames {
        let (mut table, mut leads) = (String::new(), [0; 3]);
        for (n, group) in server.groups().iter().enumerate() {
            let leader = ADDRESSES.iter().position(|address| group.leader.as_deref() == Some(address));
            let value = values[n].load(Relaxed) % 10;
            table += match n {
                _ if n % 50 == 0 => "\n  ",
                _ if n % 10 == 0 => " ",
                _ => "",
            };
            table += &leader.map_or("·".to_owned(), |leader| format!("\x1b[{}m{value}\x1b[0m", 32 + leader));
            leader.into_iter().for_each(|leader| leads[leader] += 1);
        }
        let sum: u64 = values.iter().map(|value| value.load(Relaxed)).sum();
        let summary = format!("{sum} counts. The servers lead {leads:?} counters.");
        if is_terminal {
            // Clears the terminal, and prints from the top left corner.
            println!("\x1b[H\x1b[J{scene}\n{table}\n\n{summary}");
        } else if frame == 0 {
            println!("{scene}\n  {summary}");
        } else {
            println!("  {summary}");
        }
        sleep(Duration::from_millis(1_000 / frames));
    }
}
