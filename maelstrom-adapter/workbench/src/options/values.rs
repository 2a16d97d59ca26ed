//! Value types for command-line options.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use serde_json::Value;

use crate::{cluster::node_names::Names, network::wire::Body};

/// The supported workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Nodes echo each request's payload.
    Echo,
    /// Nodes generate unique IDs.
    UniqueIds,
    /// Clients send each message to one node, which must propagate it to all others.
    Broadcast,
    /// A grow-only set.
    GSet,
    /// A grow-only counter.
    GCounter,
    /// A counter that supports increments and decrements.
    PnCounter,
    /// A linearizable key-value store: read, write, cas.
    LinKv,
    /// Kafka-style logs that clients append to and poll by offset.
    Kafka,
    /// Transactions on lists.
    TxnListAppend,
    /// Transactions on registers.
    TxnRwRegister,
}

/// The latency distribution. Its mean is set by `--latency`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LatencyDistribution {
    /// All latencies are equal.
    Constant,
    /// Uniform between zero and twice the mean.
    Uniform,
    /// Exponential: most latencies are short, and a few are long.
    Exponential,
}

/// The kinds of faults that the nemesis can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum)]
pub enum FaultKind {
    /// Links between nodes are cut.
    Partition,
    /// Node processes are paused (SIGSTOP) and resumed (SIGCONT).
    Pause,
    /// Node processes are killed (SIGKILL) and restarted with the same data directory.
    Kill,
}

/// The number of clients, in total or per node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Concurrency {
    /// The total number of clients.
    Clients(usize),
    /// The number of clients per node.
    PerNode(usize),
}

impl FromStr for Concurrency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (digits, build): (&str, fn(usize) -> Self) = match text.strip_suffix('n') {
            Some(digits) => (digits, Self::PerNode),
            None => (text, Self::Clients),
        };
        match digits.parse() {
            Ok(number) if number > 0 => Ok(build(number)),
            _ => {
                Err("expected a positive client count, in total (such as 10) or per node (such as 4n)"
                    .to_owned())
            }
        }
    }
}

/// The fraction of requests that must succeed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Availability {
    /// All requests.
    Total,
    /// At least this fraction of requests, from 0 to 1.
    AtLeast(f64),
}

impl FromStr for Availability {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            _ if text == "total" => Ok(Self::Total),
            Ok(part) if (0.0..=1.0).contains(&part) => Ok(Self::AtLeast(part)),
            _ => Err("expected `total` or a number from 0 to 1, such as 0.99".to_owned()),
        }
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Total => formatter.write_str("total"),
            Self::AtLeast(part) => part.fmt(formatter),
        }
    }
}

/// The neighbor graph for the broadcast workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Topology {
    /// A grid with about as many rows as columns.
    Grid,
    /// A linear chain of nodes.
    Line,
    /// A full mesh.
    Total,
    /// A tree in which each node has two children.
    #[value(alias = "tree")]
    Tree2,
    /// A tree in which each node has three children.
    Tree3,
    /// A tree in which each node has four children.
    Tree4,
}

impl Topology {
    /// Returns each node's neighbors in the format of the `topology` message.
    pub(crate) fn neighbors(self, names: &Names) -> Body {
        let count = names.count();
        let columns = (1..=count).find(|side| side * side >= count).unwrap_or(1);
        let is_child =
            |children: usize, left: usize, right: usize| right > 0 && (right - 1) / children == left;
        // Requires `left < right`.
        let are_neighbors = |left: usize, right: usize| match self {
            Self::Grid => right == left + columns || (right == left + 1 && !right.is_multiple_of(columns)),
            Self::Line => right == left + 1,
            Self::Total => true,
            Self::Tree2 => is_child(2, left, right),
            Self::Tree3 => is_child(3, left, right),
            Self::Tree4 => is_child(4, left, right),
        };
        let neighbors = |node: usize| -> Vec<Value> {
            let others = (0..count).filter(|other| *other != node);
            let near = others.filter(|other| are_neighbors(node.min(*other), node.max(*other)));
            near.map(|other| names.of(other).into()).collect()
        };
        (0..count).map(|node| (names.of(node).to_owned(), neighbors(node).into())).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn topologies_have_expected_neighbors() {
        let of = |topology: Topology, count: usize, node: &str| {
            topology.neighbors(&Names::numbered(count))[node].clone()
        };
        assert_eq!(of(Topology::Grid, 25, "n12"), json!(["n7", "n11", "n13", "n17"]));
        assert_eq!(of(Topology::Grid, 5, "n3"), json!(["n0", "n4"]));
        assert_eq!(of(Topology::Line, 5, "n4"), json!(["n3"]));
        assert_eq!(of(Topology::Total, 3, "n1"), json!(["n0", "n2"]));
        assert_eq!(of(Topology::Tree2, 25, "n1"), json!(["n0", "n3", "n4"]));
        assert_eq!(of(Topology::Tree4, 25, "n1"), json!(["n0", "n5", "n6", "n7", "n8"]));
        assert_eq!(of(Topology::Grid, 1, "n0"), json!([]));
    }
}
