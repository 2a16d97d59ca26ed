//! Runs three servers for a long time under client and group churn, and checks that they do not leak memory,
//! file descriptors, threads or disk space. Requires Linux, because it reads `/proc`.
//!
//! Memory is measured as allocated bytes. The resident set size also includes the allocator's free memory,
//! which keeps growing for hours as threads start and exit.
//!
//! Each **round** creates a group and removes the oldest one. Clients connect, write, read and disconnect.
//! One client exits without cleaning up, an unauthenticated peer connects and sends nothing, and an admin
//! requests the status.

use std::{
    error::Error,
    fmt, fs, io,
    net::TcpStream,
    path::Path,
    process, thread,
    time::{Duration, Instant},
};

use clap::Parser;
use quorate::{Client, admin::Admin};

use crate::{
    registers::{Command, Query, Registers},
    servers::Servers,
};

/// How long a request may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of groups that exist at the same time, and of the clients in a round.
const GROUPS: u64 = 10;
const CLIENTS: u64 = 4;

/// What is measured, and by how much it may grow in 1,000 rounds. A server keeps a record of each removed group, which
/// takes about 30 bytes of memory and 90 on disk.
const RESOURCES: [(&str, u64); 4] =
    [("memory, KiB", 100), ("descriptors", 1), ("threads", 1), ("disk, KiB", 150)];

type Sample = [u64; RESOURCES.len()];
type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Checks that servers do not leak resources under client and group churn.
#[derive(Parser, Clone, Debug)]
#[command(name = "cargo crash-test soak", bin_name = "cargo crash-test soak", long_about = None)]
pub struct CommandLine {
    /// The test duration. The first quarter is ignored as warm-up for buffers and logs. Abandoned sessions
    /// expire after ten minutes, so they count as growth in runs shorter than 40 minutes.
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    pub minutes: u32,
    /// The interval between the starts of consecutive rounds.
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    pub round_ms: u64,
}

/// The samples of each server, one for each round.
#[derive(Debug)]
pub struct Report(Vec<Vec<Sample>>);

/// Runs the test. `program` is the crash test itself.
///
/// # Errors
/// Fails if a server cannot be started or measured, or if a request fails.
pub fn run(options: &CommandLine, program: &Path) -> Result<Report> {
    if !cfg!(target_os = "linux") {
        return Err("the soak test requires Linux, because it reads /proc".into());
    }
    let directory = tempfile::tempdir()?;
    let flags = vec!["--soak".to_owned()];
    let mut servers = Servers::new(program.to_owned(), directory.path().to_owned(), 3, flags)?;
    (1..=3).try_for_each(|id| servers.start(id))?;
    let addresses = servers.member_addresses();
    let steady = connect(&addresses);
    steady.call(Command::Swap { register: 0, value: 0 })?;

    let (begin, mut report) = (Instant::now(), Report(vec![Vec::new(); 3]));
    for round in 0.. {
        let next = Instant::now() + Duration::from_millis(options.round_ms);
        if begin.elapsed() >= options.minutes * Duration::from_secs(60) {
            break;
        }
        replace_group(&mut servers, round)?;
        (0..CLIENTS).try_for_each(|number| visit(&connect(&addresses), round, number))?;
        visit(&steady, round, CLIENTS)?;
        process::Command::new(program).arg("vanish").args(&addresses).status()?;
        addresses.iter().try_for_each(|address| TcpStream::connect(address).map(drop))?;
        thread::sleep(next.saturating_duration_since(Instant::now()));
        for (id, samples) in (1..).zip(&mut report.0) {
            samples.push(measure(&mut servers, id)?);
        }
    }
    Ok(report)
}

fn connect(addresses: &[String]) -> Client<Registers> {
    Client::builder(addresses).timeout(TIMEOUT).build()
}

fn admin(addresses: &[String]) -> Admin {
    Admin::builder(addresses).timeout(TIMEOUT).build()
}

fn group_name(round: u64) -> String {
    format!("round-{round}")
}

/// Creates the group of this round, and removes the oldest one.
fn replace_group(servers: &mut Servers, round: u64) -> Result<()> {
    for id in 1..=3 {
        let answer = servers.ask(id, &format!("start {}", group_name(round)), TIMEOUT);
        if answer.as_deref() != Some("done") {
            return Err(format!("n{id} failed to start the group for round {round}: {answer:?}").into());
        }
    }
    let admin = admin(&servers.member_addresses());
    if let Some(oldest) = round.checked_sub(GROUPS) {
        admin.group(group_name(oldest)).remove().wait(TIMEOUT)?;
    }
    admin.status()?;
    Ok(())
}

/// Uses the main group and a named one, and leaves a watch behind.
fn visit(client: &Client<Registers>, round: u64, number: u64) -> Result<()> {
    let write = Command::Swap { register: number, value: round };
    let read = Query::Read { register: number };
    // The newest group may still be electing its leader.
    let group = client.group::<Registers>(group_name(round.saturating_sub(2 + number)));
    for group in [client.as_ref(), &group] {
        group.call(write)?;
        let seen = group.query(read)?;
        drop(group.watch_async(read, &seen));
    }
    Ok(())
}

/// Runs a client that exits with an open session, a watch and a command in flight.
pub fn vanish(addresses: Vec<String>) -> ! {
    let client = Client::<Registers>::new(addresses);
    let write = Command::Swap { register: u64::MAX, value: 0 };
    // The servers are measured, and not this client.
    let _reply = client.call(write);
    let _pending = (client.watch_async(Query::Read { register: u64::MAX }, &0), client.call_async(write));
    process::exit(0)
}

fn measure(servers: &mut Servers, id: u64) -> Result<Sample> {
    let process = Path::new("/proc").join(servers.pid(id).unwrap_or_default().to_string());
    let count = |name| fs::read_dir(process.join(name)).map(|entries| entries.count() as u64);
    let heap: u64 =
        servers.ask(id, "heap", TIMEOUT).ok_or_else(|| format!("n{id} is not responding"))?.parse()?;
    Ok([heap >> 10, count("fd")?, count("task")?, size_of_tree(&servers.data(id))? >> 10])
}

/// Returns the bytes below `path`. Each file counts at least as one block, so that leaked empty files are noticed too.
fn size_of_tree(path: &Path) -> io::Result<u64> {
    let size = |entry: fs::DirEntry| {
        let own = entry.metadata().ok()?;
        if own.is_dir() { size_of_tree(&entry.path()).ok() } else { Some(own.len().max(4_096)) }
    };
    // Files may be removed meanwhile.
    Ok(4_096 + fs::read_dir(path)?.filter_map(|entry| size(entry.ok()?)).sum::<u64>())
}

/// Returns the growth of `values` per 1,000 rounds, ignoring the first quarter. Each value in the first half
/// of the remainder is paired with its counterpart in the second half. Taking the median difference filters
/// out spikes.
fn slope(values: &[u64]) -> u64 {
    let judged = &values[values.len() / 4..];
    let distance = judged.len() / 2;
    let mut rises: Vec<_> =
        judged.iter().zip(&judged[distance..]).map(|(early, late)| late.saturating_sub(*early)).collect();
    rises.sort_unstable();
    rises.get(rises.len() / 2).map_or(0, |rise| rise * 1_000 / distance.max(1) as u64)
}

impl Report {
    /// Returns a row for each server and resource: the server, the resource's name, its last value, its slope, and
    /// whether it is level.
    fn rows(&self) -> impl Iterator<Item = (usize, &'static str, u64, u64, bool)> {
        (1..).zip(&self.0).flat_map(|(server, samples)| {
            RESOURCES.into_iter().enumerate().map(move |(resource, (name, slope_max))| {
                let values: Vec<_> = samples.iter().map(|sample| sample[resource]).collect();
                let slope = slope(&values);
                (server, name, values.last().copied().unwrap_or_default(), slope, slope <= slope_max)
            })
        })
    }

    /// Returns whether every resource stays within its growth limit.
    #[must_use]
    pub fn is_level(&self) -> bool {
        self.rows().all(|(.., is_level)| is_level)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "resource usage after {} rounds, and growth per 1,000 rounds",
            self.0.first().map_or(0, Vec::len)
        )?;
        self.rows().try_for_each(|(server, name, last, slope, is_level)| {
            let verdict = if is_level { "level" } else { "GROWS" };
            write!(f, "\nn{server} {name:<12} {last:>7} {slope:>+7}  {verdict}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leak_check_ignores_warmup_and_spikes() {
        let is_level = |kib: fn(u64) -> u64| {
            Report(vec![(0..3_600).map(|round| [4_500 + kib(round), 30, 20, 500]).collect()]).is_level()
        };
        assert!(is_level(|round| round.min(800)));
        assert!(is_level(|round| if round % 10 == 0 { round } else { 0 }));
        // 256 bytes in each round, which are less than a MiB in the whole run.
        assert!(!is_level(|round| round / 4));
    }
}
