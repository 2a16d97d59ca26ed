//! Cluster-wide checks. Raft invariants are in the [checker](crate::checker), and client replies are checked
//! against the [history](super::history).

pub(super) mod copies;
pub(super) mod counters;
pub(super) mod feed;
pub(super) mod growth;
pub(super) mod liveness;
pub(super) mod repairs;
