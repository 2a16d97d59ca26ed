//! History checkers, one per workload type. They are pure functions, with no access to clocks, files or
//! nodes.
//!
//! A history records what the clients observed: each operation's invocation time, completion time and
//! response. The checkers detect the same anomalies as Maelstrom's and use the same names for them.

pub(crate) mod counter;
mod describe;
pub(crate) mod echo;
pub(crate) mod kafka;
pub(crate) mod lin_kv;
pub(crate) mod sets;
#[cfg(test)]
mod testing;
pub(crate) mod transactions;
pub(crate) mod unique_ids;
pub(crate) mod verdict;
