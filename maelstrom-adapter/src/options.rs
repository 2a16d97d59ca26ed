//! A node's command-line options.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, ValueEnum};
use maelstrom::{Error, ErrorCode};
use quorate_log::{DiskOptions, FileSystem, LocalFileSystem};
use quorate_node::Options;
use quorate_node::consensus::{Config, ConfigError, NodeId};
use slog::Level;

/// The options common to all nodes. Flatten them into the application's own command line.
#[derive(Clone, PartialEq, Eq, Debug, Args)]
pub struct NodeOptions {
    /// The directory for the Raft log, with one subdirectory per node. Required to restart a killed node
    /// [default: keep the log in memory].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The verbosity of the log on stderr.
    #[arg(long, value_enum, default_value_t = LogLevel::Info)]
    pub log_level: LogLevel,
    /// The tick interval in milliseconds, the unit of `--heartbeat-ticks` and `--election-ticks`. Must be the
    /// same on all nodes.
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    pub tick_ms: u64,
    /// The heartbeat interval in ticks. Each heartbeat costs two messages per follower.
    #[arg(long, value_name = "TICKS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    pub heartbeat_ticks: u32,
    /// The minimum election timeout in ticks; the maximum is twice this value. Must exceed the round-trip
    /// time between nodes.
    #[arg(long, value_name = "TICKS", default_value_t = 14, value_parser = clap::value_parser!(u32).range(2..))]
    pub election_ticks: u32,
    /// Take a snapshot and compact the log after this many bytes of commands. Also limits the entries kept in memory.
    #[arg(long, value_name = "BYTES", default_value_t = 16 << 20)]
    pub compact_after_bytes: usize,
    /// The log segment size in `--data-dir`. The default is small because many test nodes share one disk.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 20,
        value_parser = clap::value_parser!(u64).range(DiskOptions::SEGMENT_BYTES_MIN..))]
    pub segment_bytes: u64,
    /// Keep unsynced data in memory, so that killing the process simulates a power failure. For tests.
    #[arg(long, requires = "data_dir")]
    #[cfg(feature = "lose-unsynced")]
    pub lose_unsynced: bool,
    /// The minimum fsync latency in milliseconds, to simulate a slow disk. For tests.
    #[arg(long, value_name = "MS", default_value_t = 0, requires = "lose_unsynced")]
    #[cfg(feature = "lose-unsynced")]
    pub sync_ms: u64,
    /// Drop responses that take longer than this many milliseconds. Keep it below the clients' timeout of five
    /// seconds, because Maelstrom stops reading from a node that responds to a closed client.
    #[arg(long, value_name = "MS", default_value_t = 4500)]
    pub client_timeout_ms: u64,
}

/// The log levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum LogLevel {
    /// Errors that stop the node.
    Error,
    /// Problems that should be investigated.
    Warning,
    /// Rare events: elections, snapshots, rejected input lines.
    Info,
    /// Every protocol decision.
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

/// The request timeout, as a multiple of the election timeout.
const REQUEST_TIMEOUT: u32 = 5;

/// The minimum request timeout. A request waits a fifth of it (800 ms) for a leader, so even a `lin-kv`
/// client, which times out after one second, learns that its command had no effect.
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(4);

/// The maximum command size. Commands are base64-encoded in peer messages, which must be shorter than
/// [`LINE_BYTES_MAX`](maelstrom::raw::LINE_BYTES_MAX).
pub(crate) const COMMAND_BYTES_MAX: usize = 16 << 20;

impl NodeOptions {
    /// Checks the constraints that the argument parser cannot, so that errors are reported before `init`
    /// arrives.
    pub(crate) fn validate(&self) -> maelstrom::Result {
        let reject = |error: ConfigError| Error::new(ErrorCode::MalformedRequest, error.to_string());
        self.config(NodeId(1)).validate().map_err(reject)
    }

    /// Returns the Raft configuration of node `id`.
    pub(crate) fn config(&self, id: NodeId) -> Config {
        let mut config = Config::new(id);
        config.election_ticks = self.election_ticks;
        config.heartbeat_ticks = self.heartbeat_ticks;
        config.max_entry_bytes = COMMAND_BYTES_MAX;
        // Otherwise a leader would send compacted entries from memory, and no node would restore a snapshot.
        config.max_log_bytes_in_memory = config.max_log_bytes_in_memory.min(self.compact_after_bytes);
        config
    }

    pub(crate) fn runtime(&self) -> Options {
        Options {
            tick: Duration::from_millis(self.tick_ms),
            request_timeout: Some(self.request_timeout()),
            // Fail early if there is no leader, because some clients give up before the request timeout.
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

    /// Returns how long to wait for a peer's response before trying relays. This should exceed the heartbeat
    /// interval, but leave time to find a relay before the peer starts an election.
    pub(crate) fn response_timeout(&self) -> Duration {
        let ticks = self.heartbeat_ticks.saturating_mul(2).saturating_add(1);
        Duration::from_millis(self.tick_ms).saturating_mul(ticks)
    }

    /// Returns the options for the on-disk log.
    pub(crate) fn disk(&self) -> DiskOptions {
        DiskOptions {
            segment_bytes: self.segment_bytes,
            file_system: self.file_system(),
            ..DiskOptions::default()
        }
    }

    /// Returns the file system for the on-disk log.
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
        assert_eq!(options.config(NodeId(1)).validate(), Ok(()));
        assert!(options.runtime().validate().is_ok());
    }

    #[test]
    fn request_timeout_scales_with_tick() {
        let slow = parse(&["--tick-ms", "500"]).unwrap();
        assert_eq!(slow.runtime().request_timeout, Some(Duration::from_secs(35)));
        let glacial = parse(&["--tick-ms", "100000"]).unwrap();
        assert!(glacial.runtime().validate().is_ok());
    }

    #[test]
    fn response_timeout_saturates() {
        let options =
            parse(&["--tick-ms", &u64::MAX.to_string(), "--heartbeat-ticks", "4000000000"]).unwrap();
        assert_eq!(options.response_timeout(), Duration::MAX);
    }

    #[test]
    fn defaults_tolerate_250_ms_latency() {
        let options = parse(&[]).unwrap();
        let Options { tick, request_timeout, .. } = options.runtime();
        let round_trip = Duration::from_millis(2 * 250);
        assert!(request_timeout >= Some(5 * round_trip), "lin-kv clients wait five round trips");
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
        assert!(parse(&["--lose-unsynced"]).is_err(), "requires --data-dir");
        assert!(parse(&["--data-dir", "d", "--sync-ms", "5"]).is_err(), "requires --lose-unsynced");
        let hasty = parse(&["--heartbeat-ticks", "99"]).unwrap();
        assert!(hasty.validate().is_err());
    }
}
