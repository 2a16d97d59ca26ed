//! `cargo run --release -p quorate-benches --bin groups -- CASE`: measures many groups on three servers in one process.
#![expect(clippy::print_stdout, reason = "this program prints its results")]

use std::{fs, path::PathBuf, thread, time::Duration};

use clap::{Parser, ValueEnum};
use quorate_benches::{
    Failure,
    servers::{Logs, Servers, restart},
};

/// Measures one case, and prints the result
#[derive(Parser)]
struct Arguments {
    case: Case,
    /// The number of groups
    #[arg(long, default_value_t = 1_000)]
    groups: usize,
    /// The number of commands that a busy group works on at the same time
    #[arg(long, default_value_t = 1)]
    outstanding: usize,
    /// The number of rounds. In each, both sides are measured for half a second
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long the groups are idle, in seconds
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// The directory for the logs. It should be on the disk that you want to measure
    #[arg(long, default_value = "target/groups")]
    directory: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Case {
    /// All groups are busy: with one log for all groups of a server, and with a separate log for each group
    Busy,
    /// All groups are busy, with one log for all groups of a server
    Shared,
    /// One group is busy, alone and among idle groups
    One,
    /// All groups are idle
    Idle,
    /// A server fails
    Death,
    /// A server restarts, with a log of a gigabyte
    Start,
}

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    let directory = &arguments.directory;
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    arguments.run()?;
    fs::remove_dir_all(directory)?;
    // A graceful shutdown of thousands of nodes would only take time.
    std::process::exit(0);
}

impl Arguments {
    fn run(&self) -> Result<(), Failure> {
        match self.case {
            Case::Busy => self.busy(),
            Case::Shared => {
                let servers = self.servers("shared", self.groups, Logs::Shared)?;
                for _ in 0..self.rounds {
                    let used = processor_seconds()?;
                    let load = servers.load(0..self.groups, self.outstanding, Duration::from_millis(500))?;
                    let (rate, used) = (load.commits_per_second(), processor_seconds()? - used);
                    let each = 1e6 * used / (rate * 0.5);
                    println!("{rate:.0}/s, {each:.1} µs of processor time for each");
                }
                std::mem::forget(servers);
                Ok(())
            }
            Case::One => self.one(),
            Case::Idle => self.idle(),
            Case::Death => {
                let mut servers = self.servers("all", self.groups, Logs::Shared)?;
                thread::sleep(Duration::from_secs(self.seconds));
                println!("{} nodes are quiesced", servers.quiesced());
                let times = servers.kill_one()?;
                for share in [1, 50, 90, 99, 100] {
                    let last = times[(times.len() * share).div_ceil(100) - 1];
                    println!("{share} % of the groups serve after {last:.2} election timeouts");
                }
                std::mem::forget(servers);
                Ok(())
            }
            Case::Start => {
                restart::prepare(&self.directory, u32::try_from(self.groups)?, 1 << 30)?;
                println!("started in {:.2?}", restart::start_again(&self.directory)?);
                Ok(())
            }
        }
    }

    fn servers(&self, name: &str, groups: usize, logs: Logs) -> Result<Servers, Failure> {
        let mut servers = Servers::start(&self.directory.join(name))?;
        servers.add_groups(groups, logs)?;
        Ok(servers)
    }

    fn busy(&self) -> Result<(), Failure> {
        let shared = self.servers("shared", self.groups, Logs::Shared)?;
        let separate = self.servers("separate", self.groups, Logs::Separate)?;
        for _ in 0..self.rounds {
            let rate = |servers: &Servers| {
                let load = servers.load(0..self.groups, self.outstanding, Duration::from_millis(500))?;
                Ok::<_, Failure>(load.commits_per_second())
            };
            let (ours, theirs) = (rate(&shared)?, rate(&separate)?);
            println!("{ours:.0}/s with one log, {theirs:.0}/s with many: {:.2}", ours / theirs);
        }
        std::mem::forget((shared, separate));
        Ok(())
    }

    fn one(&self) -> Result<(), Failure> {
        let alone = self.servers("alone", 1, Logs::Shared)?;
        let among = self.servers("among", self.groups, Logs::Shared)?;
        thread::sleep(Duration::from_secs(self.seconds));
        println!("{} nodes are quiesced", among.quiesced());
        for _ in 0..self.rounds {
            let rate = |servers: &Servers| {
                let load = servers.load(0..1, self.outstanding, Duration::from_millis(500))?;
                Ok::<_, Failure>(load.commits_per_second())
            };
            let (alone, among) = (rate(&alone)?, rate(&among)?);
            println!("{among:.0}/s among idle groups, {alone:.0}/s alone: {:.2}", among / alone);
        }
        std::mem::forget((alone, among));
        Ok(())
    }

    fn idle(&self) -> Result<(), Failure> {
        let servers = self.servers("idle", self.groups, Logs::Shared)?;
        for _ in 0..self.rounds {
            let before = processor_seconds()?;
            thread::sleep(Duration::from_secs(self.seconds));
            let share = 100.0 * (processor_seconds()? - before) / self.seconds as f64;
            let (memory, threads) = (of_status("VmRSS:")? / 1024.0, of_status("Threads:")?);
            let quiesced = servers.quiesced();
            println!(
                "{share:.1} % of a core, {memory:.0} MiB, {threads} threads, {quiesced} nodes are quiesced"
            );
        }
        std::mem::forget(servers);
        Ok(())
    }
}

/// Returns a number that the system reports about this process.
fn of_status(name: &str) -> Result<f64, Failure> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)).ok_or("the system does not tell")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

fn processor_seconds() -> Result<f64, Failure> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(')').ok_or("the system does not tell")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    Ok(ticks / 100.0)
}
