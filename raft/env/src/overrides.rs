//! Settings that only the library itself, tests, benchmarks and the simulator change.

use std::time::Duration;

/// Limits that tests lower so that they can reach them, and switches that are unsafe for real data. This is
/// not part of the public API.
///
/// `Options`, `TcpOptions` and `DiskOptions` each have one of these, and each reads only the fields of its
/// own section.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Overrides {
    // In `Options`:
    /// The maximum number of messages from peers in a node's queue. Further ones are dropped, and sent again
    /// later.
    pub max_pending_messages: usize,
    /// How many requests of clients a main loop handles before it looks at its clock, and how many other
    /// events.
    pub max_events_per_iteration: usize,
    /// How long a node that stops waits for its threads. A thread that hangs for longer is left behind.
    pub stop_timeout: Duration,
    /// After a large snapshot, the next one waits until the applied entries are this many times as large
    /// (thesis §5.1.3).
    pub snapshot_expansion_factor: u32,
    /// Replaces the limits of a server for the sessions of a group, and for the bytes of their replies.
    pub session_limits: Option<(usize, u64)>,
    /// Whether a node stores each new commit index at once, and not some time later. A server sets this for
    /// its metadata, which it must know after a crash even if there is no leader.
    pub syncs_commit_index: bool,
    /// Who watches over the node.
    pub supervision: Supervision,

    // In `TcpOptions`:
    /// The maximum time between two attempts to connect. The first pause is a fortieth of it.
    pub max_backoff: Duration,
    /// Lets a transport run without a file of incarnations. If a node is ever started again, acknowledged
    /// commands can then be lost.
    pub incarnations_in_memory: bool,

    // In `DiskOptions`:
    /// Makes a test reproducible: the log starts no thread, and a new log gets this id. The id of a real log
    /// has to be random, because the disk's blocks may still contain an earlier log.
    pub log_seed: Option<u64>,
}

/// Who watches over a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Supervision {
    /// Nobody else. The node reports a state machine that hangs, and ends the requests that wait for it.
    None,
    /// A server, whose watchdog notices a state machine that hangs, and whose clients have their own timeouts.
    Server,
    /// The same, and the server also reports the members that do not answer. It does that for its groups
    /// together, because thousands of them would miss the same member.
    ServerWithMembers,
}

impl Default for Overrides {
    fn default() -> Self {
        Self {
            max_pending_messages: 4_096,
            max_events_per_iteration: 1_024,
            stop_timeout: Duration::from_secs(10),
            snapshot_expansion_factor: 2,
            session_limits: None,
            syncs_commit_index: false,
            supervision: Supervision::None,
            max_backoff: Duration::from_secs(2),
            incarnations_in_memory: false,
            log_seed: None,
        }
    }
}
