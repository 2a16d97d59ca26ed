//! The checks that look at the whole cluster. The [checker](crate::checker) has those of Raft, and the
//! [history](super::history) those of replies.

pub(super) mod copies;
pub(super) mod counters;
pub(super) mod growth;
pub(super) mod liveness;
pub(super) mod repairs;
