//! The command line of a node.

use std::{
    hash::{BuildHasher as _, RandomState},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use clap::{Args, ValueEnum};
use maelstrom::{Error, ErrorCode};
use quorate_log::{DiskOptions, FileSystem, LocalFileSystem};
use quorate_node::Options;
use quorate_node::consensus::{Config, ConfigError, NodeId};
use slog::Level;

/// The options that every node has. Flatten them into the command line of your own program.
#[derive(Clone, PartialEq, Eq, Debug, Args)]
pub struct NodeOptions {
    /// The directory for the log. Each node has its own subdirectory. With it, a killed process can be
    /// started again under its name [default: in memory, which does not allow this].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// What to log on stderr.
    #[arg(long, value_enum, default_value_t = LogLevel::Info)]
    pub log_level: LogLevel,
    /// The length of a tick in milliseconds, the unit of the next two options. It must be the same on all
    /// nodes.
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    pub tick_ms: u64,
    /// The number of ticks between a leader's heartbeats. A heartbeat costs two messages for each follower.
    #[arg(long, value_name = "TICKS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    pub heartbeat_ticks: u32,
    /// The minimum number of ticks without a leader before a node campaigns. The maximum is twice as high.
    /// The minimum must be longer than a round trip between two nodes.
    #[arg(long, value_name = "TICKS", default_value_t = 14, value_parser = clap::value_parser!(u32).range(2..))]
    pub election_ticks: u32,
    /// Take a snapshot and compact the log after this number of bytes of commands.
    #[arg(long, value_name = "BYTES", default_value_t = 16 << 20)]
    pub compact_after_bytes: usize,
    /// The size of a file of the log in `--data-dir`. The default is small, because many nodes of a test
    /// share a disk.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 20,
        value_parser = clap::value_parser!(u64).range(DiskOptions::SEGMENT_BYTES_MIN..))]
    pub segment_bytes: u64,
    /// Keep unsynced data in memory, so that a killed process loses the same as in a power failure. For
    /// tests.
    #[arg(long, requires = "data_dir")]
    #[cfg(feature = "lose-unsynced")]
    pub lose_unsynced: bool,
    /// The minimum duration of a sync in milliseconds, to simulate a slow disk. For tests.
    #[arg(long, value_name = "MS", default_value_t = 0, requires = "lose_unsynced")]
    #[cfg(feature = "lose-unsynced")]
    pub sync_ms: u64,
    /// The longest time that any client waits, in milliseconds. A later answer is not sent, because Maelstrom
    /// treats a message to a client that has gone as an error.
    #[arg(long, value_name = "MS", default_value_t = 5000)]
    pub client_timeout_ms: u64,
    /// The seed of the election timeouts [default: a random one, which is logged]. It may be the same on all
    /// nodes.
    #[arg(long)]
    pub seed: Option<u64>,
}

/// The log levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LogLevel {
    /// Errors that stop the node.
    Error,
    /// Problems that should be investigated.
    Warning,
    /// Rare events: elections, snapshots, refused lines.
    Info,
    /// Every decision.
    Debug,
}

impl LogLevel {
    pub(crate) fn level(self) -> Level {
        match self {
            Self::Error => Level::Error,
            Self::Warning => Level::Warning,
            Self::Info => Level::Info,
            Self::Debug => Level::Debug,
        }
    }
}

/// The runtime gives up a request after so many election timeouts.
const REQUEST_TIMEOUT: u32 = 5;

/// The minimum of that time. A request waits a fifth of it for a leader, which is 800 ms. So even a client of
/// `lin-kv`, which waits for only one second, learns that its command has no effect.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(4);

/// The maximum size of a command. A line between nodes contains it in base64, and must be shorter than
/// [`LINE_BYTES_MAX`](maelstrom::raw::LINE_BYTES_MAX).
const COMMAND_BYTES_MAX: usize = 16 << 20;

impl NodeOptions {
    /// Checks what the argument parser cannot check, before `init` arrives.
    pub(crate) fn validate(&self) -> maelstrom::Result {
        let reject = |error: ConfigError| Error::new(ErrorCode::MalformedRequest, error.to_string());
        self.config(NodeId(1), 0, 1).validate().map_err(reject)
    }

    /// Returns the seed of the command line, or a random one.
    pub(crate) fn seed(&self) -> u64 {
        // The standard library gets the seeds of its hash tables from the operating system.
        self.seed.unwrap_or_else(|| RandomState::new().hash_one(0))
    }

    /// Returns the configuration of node `id` for this boot, with the seed of the cluster.
    pub(crate) fn config(&self, id: NodeId, seed: u64, boot_count: u64) -> Config {
        // The nodes of a cluster must have different election timeouts, and no boot may use the same request
        // numbers as an earlier one. The odd factors make all these seeds different.
        let of_node = seed.wrapping_add(id.0.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let mut config =
            Config::new(id, of_node.wrapping_add(boot_count.wrapping_mul(0xD1B5_4A32_D192_ED03)));
        config.election_ticks = self.election_ticks;
        config.heartbeat_ticks = self.heartbeat_ticks;
        config.max_entry_bytes = COMMAND_BYTES_MAX;
        config
    }

    /// Returns the options of the runtime.
    pub(crate) fn runtime(&self) -> Options {
        Options {
            tick: Duration::from_millis(self.tick_ms),
            request_timeout: Some(self.request_timeout()),
            // Some clients do not wait for as long as the request timeout.
            leader_timeout: Some(self.request_timeout() / 5),
            compact_after_bytes: self.compact_after_bytes,
            ..Options::default()
        }
    }

    fn request_timeout(&self) -> Duration {
        self.election_timeout().saturating_mul(REQUEST_TIMEOUT).max(REQUEST_TIMEOUT_MIN)
    }

    /// Returns the minimum election timeout.
    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.tick_ms).saturating_mul(self.election_ticks)
    }

    /// Returns how long the answer of another node may take, unless the network is slow. This should be
    /// longer than the time between two heartbeats. It should also leave time for a relay path before the
    /// receiver campaigns.
    pub(crate) fn answer_timeout(&self) -> Duration {
        Duration::from_millis(self.tick_ms) * (2 * self.heartbeat_ticks + 1)
    }

    /// Returns the options for its log on disk.
    pub(crate) fn disk(&self) -> DiskOptions {
        DiskOptions {
            segment_bytes: self.segment_bytes,
            file_system: self.file_system(),
            ..DiskOptions::default()
        }
    }

    /// Returns the file system for its log.
    fn file_system(&self) -> Arc<dyn FileSystem> {
        #[cfg(feature = "lose-unsynced")]
        if self.lose_unsynced {
            return Arc::new(crate::LossyFileSystem::new(Duration::from_millis(self.sync_ms)));
        }
        Arc::new(LocalFileSystem)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        node: NodeOptions,
    }

    fn parse(flags: &[&str]) -> Result<NodeOptions, clap::Error> {
        let arguments = ["node"].iter().chain(flags);
        CommandLine::try_parse_from(arguments).map(|command_line| command_line.node)
    }

    #[test]
    fn default_options_are_valid() {
        let options = parse(&[]).unwrap();
        assert_eq!(options.config(NodeId(1), 5, 1).validate(), Ok(()));
        assert!(options.runtime().validate().is_ok());
    }

    #[test]
    fn same_seed_flag_gives_each_node_and_boot_a_different_seed() {
        let options = parse(&["--seed", "5"]).unwrap();
        let boots = (1..=9).flat_map(|id| (0..100).map(move |boot_count| (NodeId(id), boot_count)));
        let seeds: Vec<u64> =
            boots.map(|(id, boot_count)| options.config(id, options.seed(), boot_count).seed).collect();
        for (position, seed) in seeds.iter().enumerate() {
            assert!(!seeds[..position].contains(seed));
        }
        assert_ne!(parse(&[]).unwrap().seed(), parse(&[]).unwrap().seed());
    }

    #[test]
    fn requests_get_more_time_when_ticks_get_longer() {
        let slow = parse(&["--tick-ms", "500"]).unwrap();
        assert_eq!(slow.runtime().request_timeout, Some(Duration::from_secs(35)));
        let glacial = parse(&["--tick-ms", "100000"]).unwrap();
        assert!(glacial.runtime().validate().is_ok());
    }

    #[test]
    fn defaults_leave_time_for_every_request_up_to_a_latency_of_250_ms() {
        let options = parse(&[]).unwrap();
        let Options { tick, request_timeout, .. } = options.runtime();
        let round_trip = Duration::from_millis(2 * 250);
        assert!(request_timeout >= Some(5 * round_trip), "the clients of lin-kv wait this long");
        assert!(options.election_timeout() > round_trip + 3 * tick, "a busy machine adds to the latency");
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for flags in [
            ["--tick-ms", "0"],
            ["--heartbeat-ticks", "0"],
            ["--election-ticks", "1"],
            ["--segment-bytes", "1"],
        ] {
            assert!(parse(&flags).is_err(), "{flags:?}");
        }
        let lossy = parse(&["--data-dir", "d", "--lose-unsynced"]);
        assert_eq!(lossy.is_ok(), cfg!(feature = "lose-unsynced"));
        assert!(parse(&["--lose-unsynced"]).is_err(), "in memory, everything is lost");
        assert!(parse(&["--data-dir", "d", "--sync-ms", "5"]).is_err(), "only a held back file can be slow");
        let hasty = parse(&["--heartbeat-ticks", "99"]).unwrap();
        assert!(hasty.validate().is_err());
    }
}
