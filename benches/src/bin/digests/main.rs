//! `cargo run --release -p quorate-benches --bin digests`: measures what the comparison of replicas costs in throughput.
//!
//! Three servers in one process run under full load, alternately with and without regular comparisons.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{
    collections::{HashMap, VecDeque},
    fs,
    net::TcpListener,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use clap::Parser;
use quorate::{Replicated, Server, logging, typed::Digest};
use quorate_benches::Failure;
use serde::{Deserialize, Serialize};

/// The number of commands that wait for their replies at the same time.
const OUTSTANDING: usize = 256;

/// Measures the throughput with and without comparisons, and prints the ratio
#[derive(Parser)]
struct Arguments {
    /// The number of keys in the state
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// The number of rounds. Each measures both sides
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// How long each side is measured in a round, in seconds
    #[arg(long, default_value_t = 25)]
    seconds: u64,
    /// `verify_interval` in milliseconds. With 0, only the cost of the digests limits how often they are computed
    #[arg(long, default_value_t = 10_000)]
    interval: u64,
    /// The directory for the servers. It is deleted
    #[arg(long, default_value = "target/digests")]
    directory: PathBuf,
}

#[derive(Clone, Serialize, Deserialize)]
struct Store(HashMap<u64, String>);

impl Store {
    fn new(keys: u64) -> Self {
        Self((0..keys).map(|key| (key, format!("{key:032}"))).collect())
    }
}

impl Replicated for Store {
    type Command = (u64, String);
    type Reply = ();

    fn apply(&mut self, (key, value): (u64, String)) {
        self.0.insert(key, value);
    }
}

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let (store, begin) = (Store::new(arguments.keys), Instant::now());
    let (copy, cloned) = (store.clone(), begin.elapsed());
    let _digest = Digest::of(&copy)?;
    println!(
        "{} keys: a clone takes {cloned:.1?}, and a digest {:.1?}",
        arguments.keys,
        begin.elapsed().saturating_sub(cloned)
    );
    let mut sums = [0.0; 2];
    for round in 0..arguments.rounds {
        // Each side is the first in every other round.
        for compares in [round % 2 == 0, round % 2 == 1] {
            let (rate, comparisons) = arguments.measure(&store, compares)?;
            println!("{rate:>9.0} commands/s with {comparisons} comparisons");
            sums[usize::from(compares)] += rate;
        }
    }
    println!("with comparisons / without: {:.3}", sums[1] / sums[0]);
    Ok(())
}

impl Arguments {
    /// Returns the commands per second, and the number of comparisons.
    fn measure(&self, store: &Store, compares: bool) -> Result<(f64, String), Failure> {
        let servers = self.start(store, compares.then_some(Duration::from_millis(self.interval)))?;
        servers[0].call((0, String::new()))?;
        let leader =
            servers.iter().find(|server| server.report().role == "leader").ok_or("there is no leader")?;
        let (begin, mut pending, mut commands) = (Instant::now(), VecDeque::new(), 0_u32);
        while begin.elapsed() < Duration::from_secs(self.seconds) {
            commands += 1;
            pending.push_back(
                leader.call_async((u64::from(commands) % self.keys.max(1), format!("{commands:032}"))),
            );
            if let Some(mut oldest) = (pending.len() >= OUTSTANDING).then(|| pending.pop_front()).flatten() {
                oldest.wait(Duration::from_secs(60))?;
            }
        }
        let (rate, metrics) =
            (f64::from(commands) / begin.elapsed().as_secs_f64(), leader.metrics().render());
        let equal = metrics
            .lines()
            .find(|line| line.starts_with("quorate_comparisons") && line.contains("\"equal\""));
        let comparisons = equal.and_then(|line| line.rsplit(' ').next()).unwrap_or("no").to_owned();
        drop((pending, servers));
        fs::remove_dir_all(&self.directory)?;
        Ok((rate, comparisons))
    }

    fn start(&self, store: &Store, interval: Option<Duration>) -> Result<Vec<Server<Store>>, Failure> {
        if self.directory.exists() {
            fs::remove_dir_all(&self.directory)?;
        }
        let listeners = (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let addresses = listeners.into_iter().map(|listener| Ok(listener.local_addr()?.to_string()));
        let addresses = addresses.collect::<Result<Vec<_>, Failure>>()?;
        let start = |address: &String| {
            let builder = Server::open(self.directory.join(address.replace(':', "-")))
                .listen(address)
                .cluster(&addresses);
            let builder =
                builder.logger(logging::discard()).configure(|config| config.verify_interval = interval);
            let store = store.clone();
            thread::spawn(move || builder.start(store))
        };
        let starting: Vec<_> = addresses.iter().map(start).collect();
        starting.into_iter().map(|server| Ok(server.join().map_err(|_| "a server has panicked")??)).collect()
    }
}
