//! A common test interface to Quorate and raft-rs nodes.

use bytes::Bytes;
use quorate_consensus::ConfChange;

use crate::{Disk, Machine, Members, Packet, Program};

/// The library that a node uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// This library.
    Ours,
    /// The crate `raft`, version 0.7.
    Theirs,
}

/// Returns all mixtures of this number of nodes that have both kinds. `o` stands for a node of this library, and `t`
/// for one of raft-rs.
#[must_use]
pub fn mixtures(nodes: u32) -> Vec<String> {
    let letter = |bits: u32, node: u32| if bits >> node & 1 == 0 { 'o' } else { 't' };
    (1..(1_u32 << nodes) - 1).map(|bits| (0..nodes).map(|node| letter(bits, node)).collect()).collect()
}

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program that runs on the node.
    pub program: Program,
    /// The first voters start with a snapshot, and the other nodes with nothing. raft-rs needs that snapshot,
    /// because its log does not name the first voters. Otherwise every node is given the first voters.
    pub joiners_start_empty: bool,
    /// Ask for pre-votes before an election.
    pub pre_vote: bool,
    /// A leader without a quorum steps down, and a node that has a leader does not vote.
    pub check_quorum: bool,
    /// If two nodes are equally up to date, the one with the higher priority is preferred.
    pub priority: i64,
    /// The maximum size of an append, in bytes.
    pub max_message_bytes: usize,
    /// The maximum number of unanswered appends to a follower.
    pub max_inflight_messages: usize,
    /// Only for this library: the number of ticks after which a snapshot counts as lost.
    pub snapshot_ticks: u32,
    /// Only for this library: take a snapshot when a node was added or wants one, as the guide says.
    pub takes_snapshots: bool,
    /// Only for this library: handle all `Ready`s in each turn, as the guide says, and not only one.
    pub handles_all_readys: bool,
}

impl Settings {
    /// The election timeout of all nodes, in ticks.
    pub const ELECTION_TICKS: u32 = 10;
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            program: Program::V1,
            joiners_start_empty: false,
            pre_vote: true,
            check_quorum: true,
            priority: 0,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            snapshot_ticks: 30,
            takes_snapshots: true,
            handles_all_readys: true,
        }
    }
}

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    /// Its term.
    pub term: u64,
    /// Its vote in this term.
    pub vote: Option<u64>,
    /// Whether it is the leader of this term.
    pub leads: bool,
    /// The leader that it follows, or itself.
    pub leader: Option<u64>,
    /// Its commit index.
    pub commit: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The members of the cluster.
    pub members: Members,
}

/// A node of either kind with its disk and its state machine, which both survive a crash.
pub trait Node {
    /// Advances the clock by one tick. If the node draws a new election timeout and cannot use a seed, it uses
    /// `timeout`.
    fn tick(&mut self, timeout: u32);
    /// Decodes a message and handles it.
    ///
    /// # Errors
    /// Returns the error of the library.
    fn step(&mut self, bytes: &Bytes) -> Result<(), String>;
    /// Ends a turn of the node's loop. Returns the messages that it sends.
    fn handle_ready(&mut self) -> Vec<Packet>;
    /// Makes the node campaign.
    fn campaign(&mut self);
    /// Proposes a command. Returns whether it was accepted.
    fn propose(&mut self, text: &str) -> bool;
    /// Like [`propose`](Self::propose), but overrides the context that the application would choose.
    fn propose_with_context(&mut self, context: &[u8], text: &str) -> bool;
    /// Proposes a change of membership. Returns whether it was accepted.
    fn change(&mut self, change: &ConfChange) -> bool;
    /// Begins a read. Returns whether it was accepted.
    fn read(&mut self, ticket: u64) -> bool;
    /// Returns the reads that have ended since the last call, each with its index, or `None` if it was lost.
    fn take_reads(&mut self) -> Vec<(u64, Option<u64>)>;
    /// Asks for a transfer of leadership.
    fn transfer(&mut self, to: u64);
    /// Reports whether a snapshot has arrived, as the transport does.
    fn report_snapshot(&mut self, to: u64, arrived: bool);
    /// Takes a snapshot, and removes the entries that it contains, except for the last `keep`.
    fn compact(&mut self, keep: u64);
    /// Crashes the process.
    fn crash(&mut self);
    /// Restarts the node from its disk.
    fn restart(&mut self);
    /// Returns whether it is running.
    fn is_up(&self) -> bool;
    /// Returns its status.
    fn view(&self) -> View;
    /// Returns its state machine.
    fn machine(&self) -> Machine;
    /// Returns what it has applied after the first `index` entries.
    fn applied_since(&self, index: usize) -> Vec<String>;
    /// Returns the entries on its disk, as text.
    fn log(&self) -> Vec<String>;
    /// Returns how many of its forwarded proposals it has seen in the leader's log. raft-rs does not support this.
    fn known_forwards(&self) -> usize {
        0
    }
    /// Asks the leader for a snapshot. Returns whether the request was made. Only raft-rs supports this.
    fn request_snapshot(&mut self) -> bool {
        false
    }
    /// Returns the entry that the requested snapshot must contain, until it has arrived.
    fn requested_snapshot(&self) -> Option<u64> {
        None
    }
    /// Returns its storage, if it is a node of raft-rs.
    fn disk(&self) -> Option<Disk> {
        None
    }
}
