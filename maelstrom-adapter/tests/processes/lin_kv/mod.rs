//! Tests the real `lin-kv` binary by running it the way Maelstrom does.

mod limits;
mod network;
mod one_node;
mod process;
mod restarts;
mod single_node;
mod three_nodes;
