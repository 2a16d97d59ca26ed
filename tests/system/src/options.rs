//! Command-line options.

use std::hash::{BuildHasher as _, RandomState};

use clap::{Parser, ValueEnum};

/// Repeatedly kills the servers of a real cluster and checks that no acknowledged write is lost.
#[derive(Parser, Clone, Debug)]
#[command(name = "cargo crash-test", bin_name = "cargo crash-test", long_about = None)]
pub struct CommandLine {
    /// The number of rounds. Each takes about two seconds.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// The number of servers.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// The number of named groups, in addition to the main group.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=1_000))]
    pub groups: u64,
    /// The number of clients.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub clients: u64,
    /// The seed for the fault schedule [default: random, printed at startup].
    #[arg(long)]
    pub seed: Option<u64>,
    /// Inject a known bug into the servers to check that the test detects it.
    #[arg(long, value_name = "FAULT", value_enum)]
    pub broken: Option<Fault>,
    /// Keep the servers' data and logs even if no violation is found.
    #[arg(long)]
    pub keep: bool,
    /// Print a summary of each round.
    #[arg(long)]
    pub verbose: bool,
}

/// An injected bug that the test must detect.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The disk reports that writes are durable before they are.
    LyingDisk,
    /// Each killed server restarts with stale data from its previous kill.
    OldCopy,
}

impl CommandLine {
    /// Returns the given seed, or a random one.
    #[must_use]
    pub fn seed(&self) -> u64 {
        // The number is short, so that it is easy to type. The standard library gets the seeds of its hash tables from
        // the operating system.
        self.seed.unwrap_or_else(|| RandomState::new().hash_one(0) % 1_000_000)
    }

    /// Returns the command line that reruns the test with `seed`. The result may differ.
    #[must_use]
    pub fn replay(&self, seed: u64) -> String {
        let Self { rounds, nodes, groups, clients, .. } = self;
        let flags = format!("--rounds {rounds} --nodes {nodes} --groups {groups} --clients {clients}");
        let fault = self.broken.and_then(|fault| fault.to_possible_value());
        let broken = fault.map(|fault| format!(" --broken {}", fault.get_name())).unwrap_or_default();
        format!("cargo crash-test {flags} --seed {seed}{broken} --verbose")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_command_parses_to_the_same_options() {
        let given =
            CommandLine::parse_from(["crash-test", "--nodes", "5", "--groups", "20", "--broken", "old-copy"]);
        let replay = given.replay(7);
        let words = replay.split(' ').skip(1);
        let parsed = CommandLine::try_parse_from(words).unwrap();
        let found = (parsed.seed(), parsed.nodes, parsed.groups, parsed.broken);
        assert_eq!(found, (7, 5, 20, Some(Fault::OldCopy)));
    }
}
