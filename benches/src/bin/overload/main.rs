//! `cargo run --release -p quorate-benches --bin overload`: overloads three server processes and checks the
//! guarantees in `docs/guide/limits.md`.
//!
//! A case passes if no election occurs, memory stays within the guide's formula, and both a modest (low-rate)
//! client and an operator are still served. Throughput is reported but not checked. The target is 80 % of
//! peak.
//!
//! Except for the burst cases, each case first measures peak throughput and the **capacity**: the fewest
//! outstanding requests that nearly reach the peak. Greedy clients then keep at least ten times that many
//! outstanding. In addition, clients that never read and clients that disconnect each offer five times the
//! peak throughput.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

mod clients;
mod cluster;

use std::{
    fs,
    path::PathBuf,
    process::ExitCode,
    sync::atomic::AtomicU64,
    thread,
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use quorate::internals::Load;
use quorate_benches::Failure;

use self::{
    clients::{Clients, Service},
    cluster::{Cluster, Command, KEYS, Query, VALUE_BYTES},
};

const MIB: usize = 1 << 20;

/// The number of connections of each kind of client.
const CONNECTIONS: usize = 4;

/// How many commands may precede the modest client's: a small window, plus one per other connection.
const MODEST_COMMANDS: usize = 256 + 3 * CONNECTIONS;

/// The modest client's minimum latency limit. Other clients' reads delay it by up to a second, and the
/// machine may be busy.
const MODEST_TIME: Duration = Duration::from_secs(2);

/// The latency limit for `Bursts`. After cheap commands, the default window admits a whole burst, but the
/// modest client must not wait for a second one.
const BURST_TIME: Duration = Duration::from_secs(25);

/// Overloads a cluster. Fails if that causes an election, takes too much memory, or starves a modest client or an operator
#[derive(Parser)]
struct Arguments {
    /// The cases to run (default: all)
    cases: Vec<Case>,
    /// Duration of each case's overload phase. Each of the six preceding measurements takes a tenth as long
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// The servers' data directory
    #[arg(long, default_value = "target/overload")]
    directory: PathBuf,
    /// Runs a server at this address instead
    #[arg(long, hide = true)]
    serve: Option<String>,
    #[arg(long, hide = true, value_delimiter = ',')]
    cluster: Vec<String>,
    #[arg(long, hide = true)]
    cap: Option<usize>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Case {
    /// Queries with replies of 1.2 MB
    LargeQueries,
    /// Commands with replies of 1.2 MB
    LargeReplies,
    /// Commands of 1 kB
    Writes,
    /// One connection that repeatedly sends 3,000 cheap commands, then 1,024 that take 20 ms each
    Bursts,
    /// Like `bursts`, with `max_client_commands` = 64
    CappedBursts,
}

/// The result of one measurement.
#[derive(Default)]
struct Measurement {
    /// Replies received by greedy clients, or commands applied, per second.
    throughput: f64,
    modest: Service,
    /// The number of status requests, and how many of them failed.
    statuses: (usize, usize),
}

fn main() -> Result<ExitCode, Failure> {
    let arguments = Arguments::parse();
    if let Some(address) = &arguments.serve {
        return cluster::serve(&arguments.directory, address, &arguments.cluster, arguments.cap)
            .map(|()| ExitCode::SUCCESS);
    }
    let directory = arguments.directory.join(std::process::id().to_string());
    let mut has_passed = true;
    for &case in if arguments.cases.is_empty() { Case::value_variants() } else { &arguments.cases } {
        let result = Cluster::start(&directory, matches!(case, Case::CappedBursts).then_some(64))
            .and_then(|cluster| arguments.run(case, &cluster));
        fs::remove_dir_all(&directory)?;
        has_passed &= result?;
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Arguments {
    /// Runs a case, and prints its results. Returns whether all of them are within their limits.
    fn run(&self, case: Case, cluster: &Cluster) -> Result<bool, Failure> {
        let (time, term) = (Duration::from_secs(self.seconds), cluster.leader()?.main.term);
        let allowed = formula(cluster.memory("VmRSS:")?, case);
        let Measurement { modest, statuses, throughput } = match case {
            Case::LargeQueries | Case::LargeReplies | Case::Writes => overload(case, cluster, time)?,
            Case::Bursts | Case::CappedBursts => {
                println!("{case:?}:");
                measure(case, cluster, 1_024, time, None)?
            }
        };
        let (elections, peak) = (cluster.leader()?.main.term.0 - term.0, cluster.memory("VmHWM:")?);
        let percentile = |share: usize| modest.times.get(modest.times.len().saturating_sub(1) * share / 100);
        let [median, slowest] = [50, 100].map(|share| percentile(share).copied().unwrap_or(time));
        let (requests, failures) = (modest.times.len(), modest.failures);
        let limit = match case {
            // The throughput is an average, so allow a 50 % margin.
            Case::LargeReplies | Case::Writes => {
                Duration::from_secs_f64(1.5 * MODEST_COMMANDS as f64 / throughput.max(1.0)).max(MODEST_TIME)
            }
            Case::LargeQueries | Case::CappedBursts => MODEST_TIME,
            Case::Bursts => BURST_TIME,
        };
        let gates = [
            (elections == 0, format!("elections: {elections}")),
            (peak <= allowed, format!("peak memory: {} MiB (limit: {} MiB)", peak / MIB, allowed / MIB)),
            (
                failures == 0 && slowest <= limit,
                format!(
                    "modest client: {requests} requests, {failures} failed, median {median:.0?}, slowest {slowest:.1?} of {limit:.1?}"
                ),
            ),
            (statuses.1 == 0, format!("status: {} requests, {} failed", statuses.0, statuses.1)),
        ];
        for (has_passed, result) in &gates {
            println!("  {} {result}", if *has_passed { "ok    " } else { "FAILED" });
        }
        Ok(gates.iter().all(|(has_passed, _)| *has_passed))
    }
}

/// Finds the best throughput, and then overloads the cluster for `time`. Prints both throughputs.
fn overload(case: Case, cluster: &Cluster, time: Duration) -> Result<Measurement, Failure> {
    let mut rates = Vec::new();
    for depth in [1, 4, 16, 64, 256, 1_024] {
        rates.push((depth, measure(case, cluster, depth, time / 10, None)?.throughput));
    }
    let best = rates.iter().map(|(_, rate)| *rate).fold(f64::MIN_POSITIVE, f64::max);
    let capacity = rates.iter().find(|(_, rate)| *rate >= 0.9 * best).ok_or("nothing was served")?.0;
    let depth = (10 * capacity).max(256);
    println!(
        "{case:?}: at best {best:.0}/s; {CONNECTIONS} × {capacity} outstanding requests reach 90 % of that"
    );
    let rates: Vec<_> = rates.iter().map(|(depth, rate)| format!("{depth}: {rate:.0}/s")).collect();
    println!("  by outstanding requests per connection: {}", rates.join(", "));
    println!("  overload: {CONNECTIONS} × {depth} from each of greedy, non-reading and vanishing clients");
    let found = measure(case, cluster, depth, time, Some(best))?;
    println!("  throughput: {:.0}/s, which is {:.2} of the best", found.throughput, found.throughput / best);
    Ok(found)
}

/// Returns the guide's memory bound for a server with default settings. `idle` is its usage without load.
fn formula(idle: usize, case: Case) -> usize {
    let state = KEYS as usize * VALUE_BYTES;
    let message =
        if matches!(case, Case::Writes | Case::Bursts | Case::CappedBursts) { VALUE_BYTES } else { state };
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let (connections, servers) = (3 * CONNECTIONS + 2, 3);
    let clients = 256 * MIB + connections * MIB / 2 + 4 * message * (processors + 20);
    idle + state + clients + 128 * MIB + 32 * MIB * (servers - 1)
}

/// Runs the greedy clients of a case for `time`. If the `best` throughput is known, runs the other clients too.
fn measure(
    case: Case,
    cluster: &Cluster,
    depth: usize,
    time: Duration,
    best: Option<f64>,
) -> Result<Measurement, Failure> {
    let (load, command) = match case {
        Case::LargeQueries => (Load::Query, quorate::state::encode(&Query::List)?),
        Case::LargeReplies => (Load::Command, quorate::state::encode(&Command::Export)?),
        Case::Writes => (Load::Command, quorate::state::encode(&Command::Put(1, "z".repeat(VALUE_BYTES)))?),
        Case::Bursts | Case::CappedBursts => (Load::Command, quorate::state::encode(&Command::Sleep(20))?),
    };
    let (is_bursts, cheap) =
        (matches!(case, Case::Bursts | Case::CappedBursts), quorate::state::encode(&Command::Sleep(0))?);
    // The call returns when the requests of the previous measurement are done. It also opens the session
    // of the modest client.
    let client = cluster.client().with_timeout(BURST_TIME);
    client.call(Command::Sleep(0))?;
    let before = cluster.leader()?;
    let begin = Instant::now();
    let clients = Clients {
        address: before.address.as_deref().ok_or("the leader has no listen address")?,
        load,
        command: &command,
        depth,
        end: begin + time,
        replies: AtomicU64::new(0),
    };
    let mut found = Measurement::default();
    let applied = thread::scope(|scope| {
        let interval = best.map(|best| Duration::from_secs_f64((CONNECTIONS * depth) as f64 / (5.0 * best)));
        let clients = &clients;
        if is_bursts {
            scope.spawn(|| clients.bursting(&cheap));
        }
        for _ in (0..CONNECTIONS).filter(|_| !is_bursts) {
            scope.spawn(|| clients.run(Clients::greedy));
            if let Some(interval) = interval {
                scope.spawn(move || {
                    clients.run(|clients, connection| clients.not_reading(connection, interval));
                });
                scope.spawn(move || {
                    clients.run(|clients, connection| clients.vanishing(connection, interval));
                });
            }
        }
        if best.is_some() || is_bursts {
            scope.spawn(|| found.modest = clients.modest(&client));
        }
        while clients.sleep(Duration::from_secs(1)) {
            found.statuses =
                (found.statuses.0 + 1, found.statuses.1 + usize::from(cluster.leader().is_err()));
        }
        cluster.leader().map(|after| {
            after.main.applied.0.saturating_sub(before.main.applied.0) as f64 / begin.elapsed().as_secs_f64()
        })
    })?;
    found.throughput =
        if load == Load::Query { clients.replies.into_inner() as f64 / time.as_secs_f64() } else { applied };
    Ok(found)
}
