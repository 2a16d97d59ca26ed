//! What can happen to one machine.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{NetworkConditions, serde_micros};

/// The direction in which a machine is cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// It neither receives nor sends packets.
    Both,
    /// It receives no packets.
    Inbound,
    /// Its packets are lost.
    Outbound,
}

/// A delay on a link that the servers have not caused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Congestion {
    /// The additional latency, as on a longer route.
    #[serde(with = "serde_micros")]
    pub latency: Duration,
    /// The longest wait behind a foreign transfer, or zero if there is none.
    #[serde(with = "serde_micros")]
    pub foreign_queue: Duration,
}

/// What is lost when a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PowerLoss {
    /// Only the process ends. Everything that was written is still there, synced or not.
    None,
    /// The machine loses power. Unsynced data may be lost, torn, or still there.
    Whole,
}

/// What happens to a machine. [`on`](Self::on) makes it an action. Other machines are given by their numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// It is cut off from all other servers. Clients can still reach it.
    Isolate(Direction),
    /// It is cut off from all other machines, including those of clients.
    Unreachable,
    /// It is cut off from the other servers, together with some of them. Bit 0 stands for the first machine.
    Partition(u64),
    /// Its packets to one other machine are lost.
    Cut(u64),
    /// A firewall resets its connections to one server or to all, and refuses new ones. So both sides falsely
    /// report each other as [down](quorate::consensus::RawNode::report_down).
    Firewall(Option<u64>),
    /// Its links are slow.
    SlowLinks,
    /// Only its links to clients and operators are slow.
    SlowClientLinks,
    /// Its packets to all other servers share one link of 100 Mbit/s, which delays them.
    Congestion(Congestion),
    /// The whole network has these conditions.
    DegradeNetwork(NetworkConditions),
    /// The server is killed, and a server of another cluster runs at its address.
    ForeignServer,

    /// The process ends at once.
    Crash(PowerLoss),
    /// The power of all machines fails. They start again at slightly different times.
    CrashAll,
    /// The power fails during the disk operation with this number, counted from now on.
    CrashInWrite(u64),
    /// The program stops its server.
    Stop,
    /// The process is paused, without noticing it.
    Pause,
    /// The process can open no further files.
    NoDescriptors,
    /// Each command takes this long.
    SlowStateMachine(#[serde(with = "serde_micros")] Duration),
    /// The server's logger blocks for the rest of the simulation, like a pipe that nobody reads.
    BlockLog,

    /// Each sync takes at least this long.
    SlowDisk(#[serde(with = "serde_micros")] Duration),
    /// No sync ends.
    StallDisk,
    /// The disk has no room for more than it has now.
    FullDisk,
    /// The next sync fails, and some of its data are lost. The server stops, and is started again. On a bare
    /// node, the next compaction may fail instead.
    FailSync,
    /// The server is started again with an empty disk.
    EmptyDirectory,
    /// A file of the directory is lost, cut short, or damaged in two pages in a row. That is often beyond
    /// repair.
    #[serde(rename = "damage_directory")]
    CorruptDirectory {
        /// A random number that chooses the file and the damage.
        choice: u64,
    },
    /// All faults end, and then the files in the directory are deleted while the server runs. It must stop by
    /// itself.
    DeleteDirectory,
    /// The directory is copied, as a power failure would leave it.
    CopyDirectory,
    /// All faults end, and then the server is started again with the latest copy of its directory.
    RestoreDirectory,

    /// The clock differs from the true rate by this many millionths. With -1,000,000 it stands still.
    ClockRate(i32),
    /// The clock jumps forward by the length of the fault.
    ClockJump,

    /// This initial member gets a list of initial members without the machine with this number, unless it has
    /// run before.
    OmitInitialMember(u64),
    /// The server gets the program that supports the latest version of the state, or else the one for the
    /// first.
    Install {
        /// Whether it is the latest program.
        latest: bool,
    },
    /// The server gets another address.
    Move {
        /// Whether a server of another cluster gets the old address.
        reused: bool,
    },
}

impl Fault {
    /// Describes how this happens to a server, and for how long unless that is zero. `name` returns the name of the
    /// server on the machine with a number, if there is one.
    pub(crate) fn describe(
        self,
        server: &str,
        name: impl Fn(u64) -> Option<String>,
        lasts: Duration,
    ) -> String {
        let peer = |number| name(number).unwrap_or_else(|| "an unused machine".to_owned());
        let text = match self {
            Self::Isolate(Direction::Both) => format!("{server} is cut off from the other servers"),
            Self::Isolate(Direction::Inbound) => format!("{server} receives nothing from the other servers"),
            Self::Isolate(Direction::Outbound) => format!("{server} does not reach the other servers"),
            Self::Unreachable => format!("{server} is cut off from servers and clients"),
            Self::Partition(side) => {
                let others = (0..64).filter(|bit| side >> bit & 1 == 1).filter_map(|bit| name(bit + 1));
                let others = others.filter(|other| !server.ends_with(other));
                let side: Vec<_> = [server.to_owned()].into_iter().chain(others).collect();
                format!("a partition has {} on one side", side.join(" and "))
            }
            Self::Cut(other) => format!("{server} does not reach {}", peer(other)),
            Self::Firewall(Some(other)) => format!("a firewall separates {server} from {}", peer(other)),
            Self::Firewall(None) => format!("a firewall separates {server} from the other servers"),
            Self::SlowLinks => format!("the links of {server} are slow"),
            Self::SlowClientLinks => format!("the links from {server} to clients are slow"),
            Self::Congestion(_) => format!("the link of {server} is congested"),
            Self::DegradeNetwork(network) => {
                format!("the network has delays of {:?}, and loses {} ‰", network.delay_max, network.lost)
            }
            Self::ForeignServer => format!("{server} is replaced by a server of another cluster"),
            Self::Crash(PowerLoss::None) => format!("{server} is killed"),
            Self::Crash(PowerLoss::Whole) => format!("{server} loses its power"),
            Self::CrashAll => "all servers lose their power".to_owned(),
            Self::CrashInWrite(number) => format!("{server} loses its power {number} disk operations later"),
            Self::Stop => format!("{server} is stopped"),
            Self::Pause => format!("{server} is paused"),
            Self::NoDescriptors => format!("{server} can open no files"),
            Self::SlowStateMachine(time) => format!("each command takes {time:?} on {server}"),
            Self::BlockLog => format!("the logger of {server} blocks"),
            Self::SlowDisk(time) => format!("each sync takes {time:?} on {server}"),
            Self::StallDisk => format!("the disk of {server} hangs"),
            Self::FullDisk => format!("the disk of {server} is full"),
            Self::FailSync => format!("a sync fails on {server}, which then stops"),
            Self::EmptyDirectory => format!("{server} loses its disk, and is down"),
            Self::CorruptDirectory { .. } => format!("a file of {server} is damaged, and it is down"),
            Self::DeleteDirectory => format!("the files of {server} are deleted, and it stops"),
            Self::CopyDirectory => format!("the directory of {server} is copied"),
            Self::RestoreDirectory => format!("{server} gets an old copy of its directory, and is down"),
            Self::ClockRate(rate) => format!("the clock of {server} runs at {} %", 100 + rate / 10_000),
            Self::ClockJump => return format!("the clock of {server} jumps forward by {lasts:?}"),
            Self::OmitInitialMember(other) => {
                format!("the list of members on {server} lacks {}", peer(other))
            }
            Self::Install { latest: true } => format!("{server} gets the new program, and is down"),
            Self::Install { latest: false } => format!("{server} gets the old program, and is down"),
            Self::Move { .. } => format!("{server} gets another address, and is down"),
        };
        if lasts.is_zero() { text } else { format!("{text}, for {lasts:?}") }
    }
}
