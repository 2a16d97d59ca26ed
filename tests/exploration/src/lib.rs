//! Explores every schedule of a small cluster, up to a limit.
//!
//! A model checker ([stateright](https://docs.rs/stateright)) asks for all possible next steps, and tries each of them.
//! Any message on the network arrives, once or twice, or is lost. The election timeout of any node passes. A leader
//! accepts a proposal, or sends heartbeats. The oldest write of a disk is finished. A process crashes during its
//! writes, and starts again. The real [`RawNode`](quorate_consensus::RawNode) decides what happens then. After each
//! step, the guarantees of Figure 3 and those for clients are checked for all nodes ([`Guarantee`]).
//!
//! # How nodes are stored
//!
//! A state of the cluster must be small, but a node cannot be copied. The state of a node depends only on its own
//! inputs, and there are few of them. So a state only has a number for each node. For each number, a [`table`] has the
//! visible state of the node, and the inputs that lead there. If a node has already done a step, the result is looked
//! up, even if the other nodes were in other states then. A new step is executed by repeating all inputs from the
//! beginning.
//!
//! If two sequences of inputs lead to the same state, they count as one. States are the same if everything is equal
//! that influences the future of the node ([`node::Node::into_key`]). A test checks that nothing is missing there,
//! with an exploration that does not use this.

#![expect(clippy::expect_used, reason = "the exploration must stop if an assumption is wrong")]

mod bounds;
mod cluster;
mod guarantee;
mod history;
pub mod node;
mod start;
pub mod table;

pub use bounds::Bounds;
pub use cluster::{Action, Cluster, State};
pub use guarantee::Guarantee;
pub use node::Flaw;
pub use start::Start;
