//! Generates a node's configuration and initial disk contents.

use quorate::{
    NodeId,
    consensus::{Config, HardState, LogIndex, MemStorage, Membership, Term},
};

use super::{choices::Choices, messages::membership};
use harness::log_of;

/// The seed of n1.
pub(crate) const SEED: u64 = 7;

/// Returns the configuration of n1. Its limits are almost always small, so that each of them is reached.
pub(crate) fn config(choices: &mut Choices<'_>) -> Config {
    let mut config = Config::new(NodeId(1));
    let flags = choices.byte();
    let is_set = |bit: u8| flags >> bit & 1 == 1;
    config.pre_vote = !is_set(0);
    config.check_quorum = !is_set(1);
    config.lease_reads = is_set(2) && config.check_quorum;
    config.forward_proposals = !is_set(3);
    config.election_priority = if is_set(4) { i64::from(choices.byte()) - 3 } else { 0 };
    if !is_set(5) {
        config.max_message_bytes = 150;
        config.max_inflight_messages = 2;
        config.max_inflight_bytes = 360;
        config.max_uncommitted_bytes = 300;
        config.max_entry_bytes = 300;
        config.overrides.max_committed_bytes_per_ready = 150;
        config.max_log_bytes_in_memory = 150;
    }
    if is_set(6) {
        config.overrides.snapshot_ticks = Some(5);
        config.overrides.write_stall_ticks = Some(5);
    }
    config
}

/// Returns the disk of a voter, of a learner, or of a node that is not a member. It has a log, and some of its entries
/// are committed.
pub(crate) fn disk(choices: &mut Choices<'_>) -> MemStorage {
    let mut bootstrap = membership(choices);
    if bootstrap.voters.incoming.nodes().is_empty() {
        // Without initial members, the disk of a new node is completely empty.
        bootstrap = Membership::default();
    }
    let disk = MemStorage::with_membership(bootstrap);
    let mut terms: Vec<_> = (0..choices.count(8)).map(|_| 1 + choices.below(4)).collect();
    terms.sort_unstable();
    disk.append(&log_of(&terms)).expect("a log from 1 on");
    let term = Term(terms.last().copied().unwrap_or_default() + choices.below(2));
    let commit = LogIndex(choices.below(9).min(terms.len() as u64));
    disk.set_hard_state(HardState { term, vote: None, commit, ..HardState::default() });
    disk
}
