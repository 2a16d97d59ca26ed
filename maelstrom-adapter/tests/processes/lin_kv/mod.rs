//! Tests the real `lin-kv` program, in the same way as Maelstrom runs it.

mod network;
mod one_node;
mod process;
mod restarts;
mod single_node;
mod three_nodes;
