//! Command-line options. Includes the `maelstrom test` options, with the same meanings and defaults, plus a
//! few extensions.

mod limits;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use isolation::{Model, UnknownModel};

use crate::{
    cluster::node_names::Names,
    history::{Outcome, UnknownReason},
    nemesis::FaultMode,
    workload::KeyOptions,
};
pub use values::{Availability, Concurrency, FaultKind, LatencyDistribution, Topology, Workload};

/// Runs node processes under client load and injected faults, and checks the client history.
#[derive(Debug, Parser)]
#[command(name = "workbench", about, long_about = None)]
pub struct CommandLine {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The available subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one or more tests.
    Test(Box<TestOptions>),
    /// Replace this process with a node that is killed when its parent exits (for internal use).
    #[cfg(target_os = "linux")]
    #[command(hide = true, name = crate::cluster::process::SUBCOMMAND)]
    RunNode {
        /// The node binary and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
}

/// Options for the `test` subcommand.
#[derive(Debug, Clone, Args)]
pub struct TestOptions {
    /// The workload, which determines the client operations and the checker.
    #[arg(short, long, value_name = "NAME", value_enum, default_value_t = Workload::LinKv)]
    pub workload: Workload,
    /// The node binary [default: build and run this project's node for the workload].
    #[arg(long, value_name = "FILE")]
    pub bin: Option<PathBuf>,
    /// The number of nodes, at most 100, named n0, n1 and so on. Overrides --nodes.
    #[arg(long, value_name = "N")]
    pub node_count: Option<usize>,
    /// Comma-separated node names.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "n1,n2,n3,n4,n5")]
    pub nodes: Vec<String>,
    /// The number of clients, in total (such as 10) or per node (such as 4n).
    #[arg(long, value_name = "N|Nn", default_value = "1n")]
    pub concurrency: Concurrency,
    /// The total number of requests per second across all clients.
    #[arg(long, value_name = "RATE", default_value_t = 5.0)]
    pub rate: f64,
    /// The run duration in seconds, excluding the workload's final requests.
    #[arg(long, value_name = "SECONDS", default_value_t = 60.0)]
    pub time_limit: f64,
    /// The number of tests to run sequentially, with consecutive seeds.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub test_count: u64,
    /// The fraction of requests that must succeed: a number from 0 to 1, or total [default: any].
    #[arg(long, value_name = "EXPECTED")]
    pub availability: Option<Availability>,
    /// The topology that defines each node's neighbors in the broadcast workload.
    #[arg(long, value_name = "SPEC", value_enum, default_value_t = Topology::Grid)]
    pub topology: Topology,
    /// Comma-separated consistency models that txn-list-append and txn-rw-register must satisfy.
    #[arg(long, value_name = "MODELS", value_delimiter = ',', default_value = "strict-serializable",
        value_parser = parse_model)]
    pub consistency_models: Vec<Model>,
    /// The number of concurrently active keys in the kafka and transaction workloads.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub key_count: usize,
    /// The maximum number of steps in a transaction.
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub max_txn_length: usize,
    /// The number of writes after which a key is replaced, in the kafka and transaction workloads.
    #[arg(long, value_name = "N", default_value_t = 16)]
    pub max_writes_per_key: u32,
    /// The mean latency between nodes, in milliseconds. Clients have no latency.
    #[arg(long, value_name = "MS", default_value_t = 0.0)]
    pub latency: f64,
    /// The latency distribution.
    #[arg(long, value_name = "TYPE", value_enum, default_value_t = LatencyDistribution::Constant)]
    pub latency_dist: LatencyDistribution,
    /// Comma-separated faults to inject.
    #[arg(long, value_name = "FAULTS", value_enum, value_delimiter = ',')]
    pub nemesis: Vec<FaultKind>,
    /// The mean interval in seconds between nemesis actions (starting or stopping a fault).
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    pub nemesis_interval: f64,
    /// Whether faults may overlap instead of occurring one at a time. Overlapping faults find more bugs but
    /// cause long outages [default: true in runs of a minute or more].
    #[arg(long, value_name = "BOOL")]
    pub nemesis_overlap: Option<bool>,
    /// Print the nodes' stderr.
    #[arg(long)]
    pub log_stderr: bool,
    /// Show every message when it is sent.
    #[arg(long)]
    pub log_net_send: bool,
    /// Show every message when it arrives.
    #[arg(long)]
    pub log_net_recv: bool,
    /// The node binary's data directory flag, such as `--data-dir-flag=--data-dir`. Each node is passed its
    /// own directory with this flag. Required for killing nodes [default with `--nemesis kill`: the flag used
    /// by this project's nodes].
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub data_dir_flag: Option<String>,
    /// The seed for operations and faults [default: random, printed at startup].
    #[arg(long)]
    pub seed: Option<u64>,
    /// The probability that a message between nodes is lost.
    #[arg(long, value_name = "P", default_value_t = 0.0)]
    pub loss: f64,
    /// The probability that a message between nodes is duplicated.
    #[arg(long, value_name = "P", default_value_t = 0.0)]
    pub duplicate: f64,
    /// The quiet period in seconds, with no faults or requests, before the workload's final requests.
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    pub recovery_time: f64,
    /// Arguments passed to the node binary, after `--`.
    #[arg(last = true, value_name = "NODE ARGUMENTS")]
    pub node_arguments: Vec<String>,
}

/// Parses one model of a list. Maelstrom requires spaces around the commas.
fn parse_model(name: &str) -> Result<Model, UnknownModel> {
    name.trim().parse()
}

/// After the last fault, an operation must succeed within this time, unless the run is too short.
pub(crate) const RECOVERY: Duration = Duration::from_secs(3);

/// The data directory flag used by this project's nodes.
pub(crate) const DATA_DIRECTORY_FLAG: &str = "--data-dir";

impl TestOptions {
    pub(crate) fn names(&self) -> Names {
        let numbered = |count| (0..count).map(|node| format!("n{node}")).collect();
        Names::new(self.node_count.map_or_else(|| self.nodes.clone(), numbered))
    }

    /// Returns the number of nodes without building their names, so it is safe to call before validation.
    fn node_count(&self) -> usize {
        self.node_count.unwrap_or(self.nodes.len())
    }

    /// Returns the number of clients.
    #[must_use]
    pub fn client_count(&self) -> usize {
        match self.concurrency {
            Concurrency::Clients(count) => count,
            Concurrency::PerNode(count) => count.saturating_mul(self.node_count()),
        }
    }

    /// Returns the key selection options.
    pub(crate) fn keys(&self) -> KeyOptions {
        KeyOptions { count: self.key_count, writes_max: self.max_writes_per_key }
    }

    /// Returns whether faults overlap or occur sequentially.
    pub(crate) fn fault_mode(&self) -> FaultMode {
        let overlap = self.nemesis_overlap.unwrap_or(self.time_limit >= 60.0);
        if overlap { FaultMode::Overlapping } else { FaultMode::Sequential }
    }

    /// Returns how long a client waits for a response before recording an unknown outcome. The timeouts match
    /// Maelstrom's.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        let is_lin_kv = self.workload == Workload::LinKv;
        Duration::from_secs_f64(if is_lin_kv { (10.0 * self.latency / 1000.0).max(1.0) } else { 5.0 })
    }

    /// Returns whether a client is closed after this outcome, so that a later reply to it fails the run.
    ///
    /// Maelstrom removes a closed client from its network. A message to that client then throws an exception
    /// in the thread that reads the node's stdout, which discards all further output.
    pub(crate) fn closes_client(&self, outcome: &Outcome<()>) -> bool {
        let is_reused = matches!(
            self.workload,
            Workload::LinKv | Workload::UniqueIds | Workload::TxnListAppend | Workload::TxnRwRegister
        );
        if is_reused {
            return false;
        }
        match outcome {
            // Maelstrom 0.2.4 neither kills nor pauses nodes, and a node cannot tell how long it was away.
            Outcome::Ok(()) | Outcome::Unknown(UnknownReason::NodeKilled) => false,
            Outcome::Unknown(UnknownReason::TimedOut) => !self.nemesis.contains(&FaultKind::Pause),
            Outcome::Unknown(UnknownReason::Error(_)) => true,
            // In these workloads, Maelstrom treats every error as an unknown outcome.
            Outcome::Failed(_) => {
                matches!(self.workload, Workload::GSet | Workload::GCounter | Workload::PnCounter)
            }
        }
    }

    /// Returns how long clients keep sending requests after the last fault, to verify that the cluster
    /// recovers. Applies only to workloads without final requests.
    #[must_use]
    pub fn quiet_time(&self) -> Duration {
        Duration::from_secs_f64(self.time_limit / 2.0).min(RECOVERY)
    }

    /// Returns the flag used to pass each node its data directory, if any. The kill nemesis requires one.
    #[must_use]
    pub fn data_directory_flag(&self) -> Option<&str> {
        let own_if_needed = self.nemesis.contains(&FaultKind::Kill).then_some(DATA_DIRECTORY_FLAG);
        self.data_dir_flag.as_deref().or(own_if_needed)
    }
}

#[cfg(test)]
impl TestOptions {
    /// Parses a command line. On failure, returns the message that the workbench would print.
    pub(crate) fn parsed(arguments: &str) -> Result<Self, String> {
        let words = ["workbench", "test"].into_iter().chain(arguments.split_whitespace());
        let command_line = CommandLine::try_parse_from(words).map_err(|error| error.to_string())?;
        #[allow(irrefutable_let_patterns, reason = "only Linux has another subcommand")]
        let Command::Test(options) = command_line.command else { return Err("not a test".to_owned()) };
        options.validate().map_err(|error| error.to_string())?;
        Ok(*options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &str) -> Result<TestOptions, String> {
        TestOptions::parsed(arguments)
    }

    #[test]
    fn maelstrom_flags_are_accepted() {
        let options = parse(
            "-w lin-kv --bin /bin/true --node-count 3 --concurrency 4n --rate 100 --time-limit 20 --test-count 2 \
             --latency 10 --latency-dist exponential --nemesis partition,pause --nemesis-interval 5 \
             --availability 0.9 --topology tree4 --consistency-models serializable --key-count 3 --max-txn-length 2 \
             --max-writes-per-key 8 --log-stderr --log-net-send --log-net-recv -- --flag value",
        )
        .unwrap();
        assert_eq!(options.client_count(), 12);
        assert_eq!(parse("--topology tree").unwrap().topology, Topology::Tree2);
        assert_eq!(options.names().all(), ["n0", "n1", "n2"]);
        assert_eq!(options.nemesis, [FaultKind::Partition, FaultKind::Pause]);
        assert_eq!(options.node_arguments, ["--flag", "value"]);
    }

    #[test]
    fn consistency_models_may_have_spaces_around_commas() {
        let words = ["workbench", "test", "--consistency-models", "read-committed , serializable"];
        assert!(CommandLine::try_parse_from(words).is_ok());
    }

    #[test]
    fn node_names_match_maelstrom() {
        assert_eq!(parse("").unwrap().names().all(), ["n1", "n2", "n3", "n4", "n5"]);
        let options = parse("--nodes a,b --concurrency 3n").unwrap();
        assert_eq!(
            (options.names().all(), options.client_count()),
            (&["a".to_owned(), "b".to_owned()][..], 6)
        );
    }

    #[test]
    fn clients_wait_for_five_seconds_except_in_lin_kv() {
        let timeout = |arguments| parse(arguments).unwrap().request_timeout().as_millis();
        assert_eq!(["-w echo", "-w kafka --latency 900", "-w txn-list-append"].map(timeout), [5000; 3]);
        assert_eq!(["--latency 20", "--latency 250"].map(timeout), [1000, 2500]);
    }

    #[test]
    fn timeout_closes_a_client_unless_it_is_reused_or_nodes_are_paused() {
        let timeout = Outcome::Unknown(UnknownReason::TimedOut);
        let closes = |workload| parse(&format!("-w {workload}")).unwrap().closes_client(&timeout);
        assert_eq!(["echo", "broadcast", "g-set", "g-counter", "pn-counter", "kafka"].map(closes), [true; 6]);
        assert_eq!(["lin-kv", "unique-ids", "txn-list-append", "txn-rw-register"].map(closes), [false; 4]);
        assert!(!closes("kafka --nemesis pause"));
        assert!(!parse("-w kafka").unwrap().closes_client(&Outcome::Unknown(UnknownReason::NodeKilled)));
    }

    #[test]
    fn data_directory_is_enabled_by_kills_or_flag() {
        let flag = |arguments| parse(arguments).unwrap().data_directory_flag().map(str::to_owned);
        assert_eq!(flag("--nemesis pause"), None);
        assert_eq!(flag("--data-dir-flag=--data-dir").as_deref(), Some("--data-dir"));
        assert_eq!(flag("--nemesis pause,kill").as_deref(), Some("--data-dir"));
        let foreign = "--bin /bin/true --nemesis kill --data-dir-flag --state -- --more";
        assert_eq!(flag(foreign).as_deref(), Some("--state"));
    }

    #[test]
    fn invalid_flag_error_describes_valid_values() {
        let mistakes = [
            ("--concurrency 0", "4n"),
            ("--concurrency x", "4n"),
            ("--rate=-1", "--rate"),
            ("--rate 1e-20", "--rate"),
            ("--node-count 1 --nemesis partition", "2 or more"),
            ("--nodes a,b,a", "duplicate names"),
            ("--nodes c1", "c1"),
            ("--bin /bin/true --nemesis kill", "--data-dir-flag=--data-dir"),
            ("--nemesis tornado", "pause"),
            ("--loss 1.5", "probability"),
            ("--workload tic-tac-toe", "lin-kv"),
            ("--availability half", "total"),
            ("--topology star", "grid"),
            ("--key-count 0", "--key-count"),
        ];
        for (arguments, advice) in mistakes {
            let message = parse(arguments).unwrap_err();
            assert!(message.contains(advice), "{arguments}: {message}");
        }
    }
}
