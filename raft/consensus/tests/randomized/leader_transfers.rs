//! Checks that every leadership transfer terminates, and blocks proposals only while in progress (thesis
//! §3.10).

use std::collections::{BTreeMap, BTreeSet};

use harness::Node;
use quorate_consensus::{NodeId, RawNode, Ready, StateRole, TransferError, TransferOutcome};

use crate::{counts::Counts, world::World};

/// The leadership transfers in progress.
#[derive(Default)]
pub(crate) struct LeaderTransfers {
    /// For each leader, the transfer targets and the ticks elapsed on the leader's clock.
    begun: BTreeMap<NodeId, Vec<(NodeId, u32)>>,
    /// Followers that ever requested a transfer. Only the leader knows whether it started one.
    asked: BTreeSet<NodeId>,
}

impl LeaderTransfers {
    /// Whether a transfer from `from` to `to` may be in progress.
    pub(crate) fn may_be_in_progress(&self, from: NodeId, to: NodeId) -> bool {
        self.asked.contains(&to)
            || self.begun.get(&from).is_some_and(|begun| begun.iter().any(|(target, _)| *target == to))
    }

    /// Checks the transfer outcomes in a node's Ready.
    pub(crate) fn on_ready(&mut self, from: NodeId, ready: &Ready, counts: &mut Counts) {
        for transfer in &ready.transfers {
            let to = transfer.to;
            let begun = self.begun.entry(from).or_default();
            match begun.iter().position(|(target, _)| *target == to) {
                Some(position) => drop(begun.remove(position)),
                None => assert!(self.asked.contains(&to), "a transfer to {to} ends, but was not begun"),
            }
            match transfer.outcome {
                TransferOutcome::Done => counts.count("transfers: done"),
                TransferOutcome::TimedOut => counts.count("transfers: timed out"),
                TransferOutcome::NotVoter => counts.count("transfers: not voter"),
                TransferOutcome::OtherLeader(leader) => {
                    assert_ne!(leader, to, "the transfer to {to} is done");
                    counts.count("transfers: other leader");
                }
                TransferOutcome::Cancelled => counts.count("transfers: cancelled"),
            }
        }
    }

    pub(crate) fn on_tick(&mut self, node: NodeId) {
        self.begun.entry(node).or_default().iter_mut().for_each(|(_, ticks)| *ticks += 1);
    }

    /// Checks a leader that has no pending Ready: any transfer in progress targets a voter and has not
    /// exceeded its timeout.
    pub(crate) fn check_at_rest(&self, leader: &Node, election_ticks: u32) {
        let begun = self.begun.get(&leader.id()).filter(|begun| !begun.is_empty());
        for (to, ticks) in begun.into_iter().flatten() {
            assert!(*ticks <= election_ticks, "{to} is waited for since {ticks} ticks");
            assert!(leader.status().membership.voters.contains(*to), "{to} has no vote, and is waited for");
        }
    }

    /// Drops the pending transfers of a crashed node.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.begun.remove(&node);
    }

    pub(crate) fn all_ended(&self) -> bool {
        self.begun.values().all(Vec::is_empty)
    }
}

impl World {
    /// Requests a leadership transfer on a leader or follower. The target is random and may be invalid.
    pub(crate) fn request_random_transfer(&mut self) {
        let leader = self.any_leader().filter(|_| self.chance(80));
        let (at, to) = (leader.unwrap_or_else(|| self.any_node()), self.any_node());
        // A follower can ask only for itself.
        let to = if leader.is_none() && self.chance(80) { at } else { to };
        self.transfer(at, self.nodes[to].id());
    }

    /// Requests a leadership transfer to `to`. If it is rejected, checks that the stated reason is true.
    pub(crate) fn transfer(&mut self, at: usize, to: NodeId) {
        if !self.runs(at) {
            return;
        }
        let before = self.nodes[at].status();
        self.note(format_args!("{} transfer to {to}", before.id));
        match self.nodes[at].raw().transfer_leader(to) {
            Ok(()) if before.role == StateRole::Leader && to == before.id => {
                assert!(
                    !self.leader_transfers.begun.is_empty() || !self.leader_transfers.asked.is_empty(),
                    "nothing to call off"
                );
            }
            Ok(()) if before.role == StateRole::Leader => {
                self.counts.count("transfers begun");
                self.leader_transfers.begun.entry(before.id).or_default().push((to, 0));
            }
            Ok(()) => {
                assert!(to == before.id && before.leader.is_some(), "nobody to ask: {before:#?}");
                self.counts.count("transfers asked for by a follower");
                self.leader_transfers.asked.insert(to);
            }
            Err(error) => {
                let leads = before.role == StateRole::Leader;
                let is_true = match error {
                    TransferError::NotLeader { leader } => !leads && leader == before.leader,
                    TransferError::AlreadyLeader => leads && to == before.id,
                    TransferError::NotVoter { to } => leads && !before.membership.voters.contains(to),
                    TransferError::InProgress { to } => {
                        self.leader_transfers.may_be_in_progress(before.id, to)
                    }
                    _ => panic!("this test does not know the error {error:?}"),
                };
                assert!(is_true, "{} refuses a transfer for no reason: {error}", before.id);
                self.counts.count("transfers refused");
            }
        }
        self.perhaps_act(at);
    }

    /// Makes a random call that can cause a leader change.
    pub(crate) fn nudge(&mut self, at: usize) {
        match self.dice(10) {
            0..5 => {
                self.counts.count("campaigns called for");
                self.call(at, "campaign", |raw| drop(raw.campaign()));
            }
            5 => {
                let at = self.any_leader().unwrap_or(at);
                self.counts.count("leaders told to step down");
                self.call(at, "step down", RawNode::step_down);
            }
            6 | 7 => {
                let leader = self.any_leader();
                if leader.is_some() {
                    self.counts.count("running leaders reported as down");
                }
                let down = leader.unwrap_or_else(|| self.any_node());
                let down = self.nodes[down].id();
                for at in 0..self.nodes.len() {
                    if self.chance(70) {
                        self.call(at, "report down", |raw| raw.report_down(down));
                    }
                }
            }
            _ => {
                self.counts.count("leaders forgotten");
                self.call(at, "forget leader", RawNode::forget_leader);
            }
        }
    }
}
