//! Keeps an initial voter with empty storage out of the cluster until all other initial voters have stored its
//! **incarnation**, the random number that identifies its storage.
//!
//! Such a node cannot tell whether it is new or has lost its disk. If it has lost its disk, it has forgotten its votes
//! and entries, and could help to elect a leader that lacks acknowledged commands. So a node first votes or stores
//! entries only after each other voter has stored its incarnation. If the node later loses its disk, it comes back
//! with a new incarnation and waits again. Every voter that has stored the old incarnation rejects the new one, so
//! the node keeps waiting as long as even one of them still has its disk.
//!
//! A waiting node steps no message and does not tick the core, so its storage stays empty, and it waits again
//! after a restart.

use crate::{
    Options,
    consensus::{NodeId, RawNode, Term},
    util::list,
};

/// The voters that have not yet stored this node's incarnation.
#[derive(Default)]
pub(crate) struct AwaitedVoters {
    pub(super) voters: Vec<NodeId>,
    /// Whether the application asked for an election during the wait.
    pub(crate) is_campaign_deferred: bool,
}

impl AwaitedVoters {
    /// Returns the voters that a starting node must wait for. A node that has stored a term has finished waiting,
    /// and one that is not an initial voter takes part only once a leader has added it.
    pub(crate) fn new(raw: &RawNode, options: &Options) -> Self {
        let id = raw.id();
        let voters = &raw.membership().voters;
        if options.overrides.is_managed || raw.hard_state().term > Term::ZERO || !voters.contains(id) {
            return Self::default();
        }
        Self { voters: voters.nodes().filter(|voter| *voter != id).collect(), is_campaign_deferred: false }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.voters.is_empty()
    }

    /// Stops waiting for the voters that have stored this node's incarnation.
    pub(crate) fn remove(&mut self, voters: &[NodeId]) {
        self.voters.retain(|voter| !voters.contains(voter));
    }

    /// Returns the message of the node's condition.
    pub(crate) fn message(&self) -> String {
        format!(
            "this node has empty storage, and is waiting for {} to connect and store its incarnation; start all \
             voters if the cluster is new. If this node has lost its data, remove it and add it under a new ID; \
             if a majority has, use `Export::recover`",
            list(&self.voters)
        )
    }
}
