//! What can happen to a cluster.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{conditions::NetworkConditions, serde_micros, servers::ServerAction};
use quorate::NodeId;

/// The node that is affected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// This node.
    Node(NodeId),
    /// The leader at that moment, or any running node if there is none.
    Leader,
    /// Any running member that is not the leader.
    Follower,
}

/// The direction in which a node is cut off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// It neither receives nor sends messages.
    Both,
    /// It receives no messages.
    Inbound,
    /// Its messages are lost.
    Outbound,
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

/// How a change uses a joint configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JointTransition {
    /// Only if it is necessary. The leader leaves the joint configuration by itself:
    /// [`Transition::Auto`](quorate::Transition::Auto).
    Auto,
    /// Always. The leader leaves it by itself: [`Transition::Implicit`](quorate::Transition::Implicit).
    Implicit,
    /// Always, until an operator ends it: [`Transition::Explicit`](quorate::Transition::Explicit).
    Explicit,
}

/// The message of a non-member, which is a node that is not a member of the cluster.
///
/// Non-members have valid credentials, for example because they were members before. They do not lie about what is
/// committed, because Raft has to trust a leader in that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    /// It asks for a vote, and claims to have a longer log than any other node.
    Vote,
    /// It asks for a pre-vote.
    PreVote,
    /// It sends a heartbeat, like a leader.
    Heartbeat,
    /// It sends an append without entries, like a leader that probes a follower's log.
    Append,
    /// It answers a heartbeat.
    Answer,
    /// It grants a vote that nobody has asked for.
    Grant,
    /// It acknowledges entries that nobody has sent to it.
    Acknowledgement,
}

/// A fault, which may include its end, or an action of an operator.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A node is cut off from all others.
    Isolate {
        /// Which node.
        target: Target,
        /// The direction in which messages are lost.
        direction: Direction,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// The network is divided into two parts.
    Partition {
        /// The nodes of one part. All others are in the other part.
        side: Vec<NodeId>,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// One link is cut, in one direction.
    Cut {
        /// The node whose messages are lost.
        from: NodeId,
        /// The node that does not receive them.
        to: NodeId,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A firewall resets the connections of a node that is running, and refuses new ones. So the nodes on both sides
    /// falsely report each other as [down](quorate::RawNode::report_down).
    Firewall {
        /// Which node.
        target: Target,
        /// The only node from which it is separated, or `None` for all others.
        peer: Option<NodeId>,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// Nodes are cut off one by one, and reconnected one by one in another order.
    Swizzle {
        /// The order in which they are cut off.
        go: Vec<NodeId>,
        /// The order in which they are reconnected.
        back: Vec<NodeId>,
        /// The time between two of these steps.
        #[serde(with = "serde_micros")]
        step: Duration,
    },
    /// The network gets worse for a while.
    DegradeNetwork {
        /// The conditions of the network.
        conditions: NetworkConditions,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A message arrives from a node that is not a member: it was removed, or has never been one.
    StrayMessage {
        /// The node that sends it. If a node with this id is running, nothing happens.
        from: NodeId,
        /// The node that receives it.
        to: Target,
        /// The content of the message.
        claim: Claim,
        /// How many terms the message is ahead of its receiver. Values from `u64::MAX / 2` on are the term itself.
        ahead: u64,
    },
    /// The messages of a node are held back. Some of them arrive much later, when nobody expects them any more. The
    /// rest is lost.
    HoldBack {
        /// The node whose messages are held back.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
        /// How much later they arrive, at least. The maximum is twice as much.
        #[serde(with = "serde_micros")]
        late: Duration,
    },
    /// A process ends, and is started again.
    Crash {
        /// Which node.
        target: Target,
        /// What is lost with it.
        power: PowerLoss,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// All nodes lose power at the same moment.
    CrashAll {
        /// After which time the first node is started again. The others follow a little later.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// A process is paused, without noticing it.
    Pause {
        /// Which node.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A node loses its disk. It is started again with an empty one, is not trusted, and is replaced.
    Wipe {
        /// Which node.
        target: Target,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// Operators back up the disks of all nodes, each as a power failure would leave it.
    BackUp,
    /// A node loses power, and an operator restores its disk from the latest backup. If there is no backup, nothing
    /// happens. The node has forgotten everything that it has promised since the backup. It is not trusted until a
    /// leader has sent it everything that is missing.
    Restore {
        /// Which node.
        target: Target,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// An operator starts a node from a copy of another node's disk, so that two nodes run with the same log. This must
    /// be detected, and the node is replaced.
    CopyDisk {
        /// The node whose disk is copied.
        from: Target,
        /// The node that gets the copy.
        to: Target,
        /// How long that node is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// An operator swaps the disks of two nodes by mistake. This must be detected, and both nodes are replaced.
    SwapDisks {
        /// The two nodes.
        nodes: [NodeId; 2],
        /// How long they are down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// Every sync of a disk takes longer.
    SlowDisk {
        /// Which node.
        target: Target,
        /// How long a sync takes.
        #[serde(with = "serde_micros")]
        sync: Duration,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A disk does nothing for a while.
    StallDisk {
        /// Which node.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A disk is full. The node keeps running, accepts no more than it has room for, and catches up when there is room
    /// again.
    FillDisk {
        /// Which node.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A process gets no new file descriptors. It can open no files, and cannot replace a broken connection.
    NoDescriptors {
        /// Which node.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A state machine takes longer for each batch.
    SlowMachine {
        /// Which node.
        target: Target,
        /// How long a batch takes.
        #[serde(with = "serde_micros")]
        batch: Duration,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// The next sync of a disk fails, and some of the data is lost. The node stops, and is started again.
    FailSync {
        /// Which node.
        target: Target,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// The process ends, a bit of its log flips, and it is started again. If it refuses to open its log, the node is
    /// replaced.
    FlipBit {
        /// Which node.
        target: Target,
        /// A random number that chooses the file, the byte and the bit.
        choice: u64,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// A clock runs at another rate.
    ClockRate {
        /// Which node.
        target: Target,
        /// The difference from the true rate, in millionths.
        rate: i32,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// A clock jumps forward.
    ClockJump {
        /// Which node.
        target: Target,
        /// How far.
        #[serde(with = "serde_micros")]
        by: Duration,
    },
    /// A clock stops, but the process keeps running.
    ClockStop {
        /// Which node.
        target: Target,
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// An operator transfers leadership to a node.
    Transfer {
        /// The new leader.
        to: Target,
        /// For how long the old leader receives no messages, beginning when it tells the other node to campaign. So it
        /// does not learn that it was replaced, although no election timeout has passed. Zero means that it keeps
        /// receiving messages.
        #[serde(with = "serde_micros", default)]
        inbound_cut: Duration,
    },
    /// A node is told to campaign.
    Campaign {
        /// Which node.
        target: Target,
    },
    /// An operator makes a node a voter. If the node does not run yet, it is created first.
    AddVoter {
        /// Which node.
        node: NodeId,
    },
    /// An operator makes a node a learner. If the node does not run yet, it is created first.
    AddLearner {
        /// Which node.
        node: NodeId,
    },
    /// An operator removes a node. When the change is reported as done, the node is switched off for good, at once or a
    /// little later.
    Remove {
        /// Which node.
        target: Target,
    },
    /// An operator replaces a node by a new one.
    Replace {
        /// The node that is removed.
        target: Target,
        /// The new node.
        new: NodeId,
    },
    /// An operator makes several changes of membership at once, through a joint configuration.
    ChangeJointly {
        /// The nodes that become voters. Those that do not run yet are created first.
        voters: Vec<NodeId>,
        /// The nodes that become learners. Those that do not run yet are created first.
        learners: Vec<NodeId>,
        /// The nodes that are removed, and switched off when the change is reported as done.
        gone: Vec<NodeId>,
        /// How the joint configuration is entered and left.
        transition: JointTransition,
    },
    /// The next node that reports a change of membership as done fails at that moment.
    FailAfterChange {
        /// What is lost with its process.
        power: PowerLoss,
        /// How long it is down.
        #[serde(with = "serde_micros")]
        down: Duration,
    },
    /// A node is shut down and started again with a later version. The messages of this version contain something that
    /// earlier versions do not know.
    Upgrade {
        /// Which node.
        target: Target,
    },
    /// The [group](super::Planned::group) is created. Without this action, it exists from the beginning.
    CreateGroup,
    /// The [group](super::Planned::group) is removed. All machines delete their files of it.
    RemoveGroup,
    /// Something happens to a cluster of whole servers. Only in plans with [`Plan::servers`](super::Plan::servers).
    Server(ServerAction),
}

impl Action {
    /// Returns the nodes that this action adds, which may not run before.
    pub(crate) fn newcomers(&self) -> impl Iterator<Item = NodeId> {
        let (one, some): (_, [&[NodeId]; 2]) =
            if let Self::AddVoter { node } | Self::AddLearner { node } = self {
                (Some(*node), [&[], &[]])
            } else if let Self::Replace { new, .. } = self {
                (Some(*new), [&[], &[]])
            } else if let Self::ChangeJointly { voters, learners, .. } = self {
                (None, [voters, learners])
            } else {
                (None, [&[], &[]])
            };
        one.into_iter().chain(some.concat())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Leader => f.write_str("leader"),
            Self::Follower => f.write_str("follower"),
        }
    }
}
