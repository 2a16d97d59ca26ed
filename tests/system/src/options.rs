//! The command line.

use std::hash::{BuildHasher as _, RandomState};

use clap::{Parser, ValueEnum, builder::ArgPredicate};

/// Kills the servers of a real cluster again and again, and checks that nothing is lost that was acknowledged.
#[derive(Parser, Clone, Debug)]
#[command(name = "cargo crash-test", bin_name = "cargo crash-test", long_about = None)]
pub struct CommandLine {
    /// The number of rounds. Each takes about two seconds.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub rounds: u32,
    /// The number of servers.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// The number of groups, in addition to the servers' own state.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    pub groups: u64,
    /// The number of clients.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub clients: u64,
    /// The length of a tick of the servers, in milliseconds. An election timeout is 10 to 20 ticks.
    #[arg(long, value_name = "MS", default_value_t = 10, default_value_if("failover", ArgPredicate::IsPresent, "50"), value_parser = clap::value_parser!(u64).range(1..))]
    pub tick_ms: u64,
    /// The seed that determines the faults and their times [default: a random one, which is printed].
    #[arg(long)]
    pub seed: Option<u64>,
    /// In each round, take a backup, destroy a majority of the servers, and create a new cluster from the backup or
    /// from the remaining data.
    #[arg(long, conflicts_with = "broken")]
    pub disaster_recovery: bool,
    /// In each round, send this signal to the leader, and measure the time without a write. No call may fail. The servers
    /// have the default settings.
    #[arg(long, value_name = "SIGNAL", value_enum, conflicts_with_all = ["broken", "disaster_recovery"])]
    pub failover: Option<Signal>,
    /// Run the servers with a known fault, to check that the test finds it.
    #[arg(long, value_name = "FAULT", value_enum)]
    pub broken: Option<Fault>,
    /// Keep the data and logs of the servers, even if there was no violation.
    #[arg(long)]
    pub keep: bool,
    /// Describe each round.
    #[arg(long)]
    pub verbose: bool,
}

/// A fault of the servers that the test must find.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The disk reports that writes are durable before they are.
    LyingDisk,
    /// After each kill, a server starts with the data that it had at the kill before.
    OldCopy,
}

/// A signal for the leader.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Signal {
    /// SIGKILL: the process ends at once.
    Kill,
    /// SIGTERM: the server stops as planned.
    Term,
    /// SIGSTOP: the process is silent, but its connections stay open.
    Stop,
}

impl CommandLine {
    /// Returns the given seed, or a random one.
    #[must_use]
    pub fn seed(&self) -> u64 {
        // The number is short, so that it is easy to type. The standard library gets the seeds of its hash tables from
        // the operating system.
        self.seed.unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000)
    }

    /// Returns the command that repeats the test with `seed`. It may end differently.
    #[must_use]
    pub fn replay(&self, seed: u64) -> String {
        let Self { rounds, nodes, groups, clients, tick_ms, .. } = self;
        let flags = format!(
            "--rounds {rounds} --nodes {nodes} --groups {groups} --clients {clients} --tick-ms {tick_ms}"
        );
        let (broken, failover) = (flag("broken", self.broken), flag("failover", self.failover));
        let disaster_recovery = if self.disaster_recovery { " --disaster-recovery" } else { "" };
        format!("cargo crash-test {flags} --seed {seed}{disaster_recovery}{broken}{failover} --verbose")
    }
}

/// Returns the flag `name` with its value, or nothing if there is no value.
fn flag(name: &str, value: Option<impl ValueEnum>) -> String {
    let value = value.and_then(|value| value.to_possible_value());
    value.map(|value| format!(" --{name} {}", value.get_name())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_replays_is_understood() {
        let given =
            CommandLine::parse_from(["crash-test", "--nodes", "5", "--groups", "20", "--broken", "old-copy"]);
        let replay = given.replay(7);
        let words = replay.split(' ').skip(1);
        let parsed = CommandLine::try_parse_from(words).unwrap();
        let found = (parsed.seed(), parsed.nodes, parsed.groups, parsed.broken);
        assert_eq!(found, (7, 5, 20, Some(Fault::OldCopy)));
    }
}
