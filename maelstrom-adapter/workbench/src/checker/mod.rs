//! The checkers of histories, one for each kind of workload. They are pure functions, without clocks, files
//! or nodes.
//!
//! A history contains what the clients saw: when each operation was called and answered, and the answer. The
//! checkers find the same problems as those of Maelstrom, and use the same names.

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
