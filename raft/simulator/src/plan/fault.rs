//! Faults that can be injected into a machine.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{NetworkConditions, serde_micros};

/// The traffic direction that is blocked when a machine is isolated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Packets are dropped in both directions.
    Both,
    /// Inbound packets are dropped.
    Inbound,
    /// Outbound packets are dropped.
    Outbound,
}

/// Link delay that is not caused by the servers' own traffic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Congestion {
    /// The additional latency, as on a longer route.
    #[serde(with = "serde_micros")]
    pub latency: Duration,
    /// The maximum queueing delay caused by cross traffic, or zero for none.
    #[serde(with = "serde_micros")]
    pub foreign_queue: Duration,
}

/// Whether a crash includes a power failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PowerLoss {
    /// Only the process dies. All written data survives, whether fsynced or not.
    None,
    /// The machine loses power. Unsynced data may be lost, torn, or intact.
    Whole,
}

/// A fault to inject into a machine. [`on`](Self::on) turns it into an action. Other machines are identified
/// by number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// The server is isolated from all other servers. Clients can still reach it.
    Isolate(Direction),
    /// The server is isolated from all other machines, including clients.
    Unreachable,
    /// The server and the machines in this bitmask are partitioned from the other servers. Bit 0 is the first
    /// machine.
    Partition(u64),
    /// Packets to the given machine are dropped.
    Cut(u64),
    /// A firewall resets connections to one or all other servers and refuses new ones, so both sides falsely
    /// report each other as [down](quorate::consensus::RawNode::report_down).
    Firewall(Option<u64>),
    /// The machine's links are slow.
    SlowLinks,
    /// Only the links to clients and operators are slow.
    SlowClientLinks,
    /// Packets to all other servers share one congested 100 Mbit/s link.
    Congestion(Congestion),
    /// The given conditions apply to the whole network.
    DegradeNetwork(NetworkConditions),
    /// The server is killed, and a server from another cluster takes its address.
    ForeignServer,

    /// The process dies immediately.
    Crash(PowerLoss),
    /// All machines lose power and restart at slightly different times.
    CrashAll,
    /// The power fails during the nth disk operation from now.
    CrashInWrite(u64),
    /// The application stops the server gracefully.
    Stop,
    /// The process is suspended without being notified.
    Pause,
    /// The process runs out of file descriptors and cannot open files.
    NoDescriptors,
    /// Applying each command takes this long.
    SlowStateMachine(#[serde(with = "serde_micros")] Duration),
    /// The server's logger blocks for the rest of the simulation, like a pipe that nobody reads.
    BlockLog,

    /// Each fsync takes at least this long.
    SlowDisk(#[serde(with = "serde_micros")] Duration),
    /// All fsyncs hang.
    StallDisk,
    /// The disk has no free space.
    FullDisk,
    /// The next fsync fails and loses some of its data. The server stops and is restarted. On a bare node,
    /// the next compaction may fail instead.
    FailSync,
    /// The server is restarted with an empty disk.
    EmptyDirectory,
    /// A file in the data directory is deleted, truncated, or corrupted in two consecutive pages. This is
    /// often unrepairable.
    #[serde(rename = "damage_directory")]
    CorruptDirectory {
        /// A random number that selects the file and the kind of corruption.
        choice: u64,
    },
    /// All faults are healed, then the data directory's files are deleted while the server runs. The server
    /// must stop on its own.
    DeleteDirectory,
    /// A crash-consistent copy of the data directory is taken.
    CopyDirectory,
    /// All faults are healed, then the server is restarted from the latest copy of its data directory.
    RestoreDirectory,

    /// The clock drifts by this many parts per million. -1,000,000 stops it.
    ClockRate(i32),
    /// The clock jumps forward by the fault's duration.
    ClockJump,

    /// The given machine is omitted from this server's initial member list, unless the server has already
    /// run.
    OmitInitialMember(u64),
    /// The server is restarted with a binary for either the latest or the first state machine version.
    Install {
        /// Whether to install the latest binary.
        latest: bool,
    },
    /// The server moves to a new address.
    Move {
        /// Whether a server from another cluster takes the old address.
        reused: bool,
    },
}

impl Fault {
    /// Describes this fault on `server`, including its duration if nonzero. `name` maps a machine number to
    /// its server's name, if it has one.
    pub(crate) fn describe(
        self,
        server: &str,
        name: impl Fn(u64) -> Option<String>,
        lasts: Duration,
    ) -> String {
        let peer = |number| name(number).unwrap_or_else(|| "an unused machine".to_owned());
        let text = match self {
            Self::Isolate(Direction::Both) => format!("{server} is isolated from the other servers"),
            Self::Isolate(Direction::Inbound) => format!("{server} receives nothing from the other servers"),
            Self::Isolate(Direction::Outbound) => format!("{server} cannot reach the other servers"),
            Self::Unreachable => format!("{server} is isolated from servers and clients"),
            Self::Partition(side) => {
                let machines = (0..64).filter(|bit| (side >> bit) & 1 == 1).map(|bit| bit + 1);
                let others = machines.filter_map(&name).filter(|other| !server.ends_with(other));
                let mut side = vec![server.to_owned()];
                side.extend(others);
                format!("the network is partitioned with {} on one side", side.join(" and "))
            }
            Self::Cut(other) => format!("{server} cannot reach {}", peer(other)),
            Self::Firewall(Some(other)) => format!("a firewall separates {server} from {}", peer(other)),
            Self::Firewall(None) => format!("a firewall separates {server} from the other servers"),
            Self::SlowLinks => format!("{server} has slow links"),
            Self::SlowClientLinks => format!("the links from {server} to clients are slow"),
            Self::Congestion(_) => format!("{server} has a congested link"),
            Self::DegradeNetwork(network) => {
                format!("the network has delays of up to {:?} and {} ‰ loss", network.delay_max, network.lost)
            }
            Self::ForeignServer => format!("{server} is replaced by a server from another cluster"),
            Self::Crash(PowerLoss::None) => format!("{server} is killed"),
            Self::Crash(PowerLoss::Whole) => format!("{server} loses power"),
            Self::CrashAll => "all servers lose power".to_owned(),
            Self::CrashInWrite(number) => format!("{server} loses power after {number} more disk operations"),
            Self::Stop => format!("{server} is stopped"),
            Self::Pause => format!("{server} is paused"),
            Self::NoDescriptors => format!("{server} runs out of file descriptors"),
            Self::SlowStateMachine(time) => format!("each command takes {time:?} on {server}"),
            Self::BlockLog => format!("the logger blocks on {server}"),
            Self::SlowDisk(time) => format!("each fsync takes {time:?} on {server}"),
            Self::StallDisk => format!("the disk hangs on {server}"),
            Self::FullDisk => format!("the disk is full on {server}"),
            Self::FailSync => format!("an fsync fails on {server}, which then stops"),
            Self::EmptyDirectory => format!("{server} loses its disk and is down"),
            Self::CorruptDirectory { .. } => format!("{server} is down with a corrupt file"),
            Self::DeleteDirectory => format!("the data files are deleted on {server}, which then stops"),
            Self::CopyDirectory => format!("the data directory is copied on {server}"),
            Self::RestoreDirectory => {
                format!("{server} is reverted to a stale copy of its directory and is down")
            }
            Self::ClockRate(rate) => {
                let percent = (1_000_000.0 + f64::from(rate)) / 10_000.0;
                format!("the clock on {server} runs at {percent}% speed")
            }
            Self::ClockJump => return format!("the clock on {server} jumps forward by {lasts:?}"),
            Self::OmitInitialMember(other) => {
                format!("the initial member list on {server} omits {}", peer(other))
            }
            Self::Install { latest: true } => format!("{server} is down to install the new binary"),
            Self::Install { latest: false } => format!("{server} is down to install the old binary"),
            Self::Move { .. } => format!("{server} is down to change its address"),
        };
        if lasts.is_zero() { text } else { format!("{text}, for {lasts:?}") }
    }
}
