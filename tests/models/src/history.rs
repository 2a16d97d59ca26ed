//! The cluster's history, including facts that the nodes may have forgotten. Used to detect safety
//! violations.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_consensus::{Envelope, Message, NodeId, StateRole, Term};

use crate::{
    Guarantee,
    node::{Line, View},
};

/// What has happened in the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct History {
    /// The leader of each term.
    pub(crate) leaders: BTreeMap<Term, NodeId>,
    /// The vote of each node in each term.
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// The committed entries, beginning at index 1, each with the term in which it was committed.
    pub(crate) committed: Vec<(Line, Term)>,
}

impl History {
    /// Updates the history after a node has sent `message`, which may be a vote. Nothing is copied if there is no
    /// change.
    pub(crate) fn note_sent(this: &mut Cow<'_, Self>, message: &Envelope) -> Result<(), Guarantee> {
        let vote = match &message.message {
            Message::VoteRequest { .. } => message.from,
            Message::VoteResponse { granted: true, .. } => message.to,
            _ => return Ok(()),
        };
        match this.votes.get(&(message.term, message.from)) {
            Some(first) => keeps(*first == vote, Guarantee::OneVoteATerm),
            None => {
                this.to_mut().votes.insert((message.term, message.from), vote);
                Ok(())
            }
        }
    }

    /// Updates the history after a node has reached this state.
    pub(crate) fn note_changed(this: &mut Cow<'_, Self>, id: NodeId, view: &View) -> Result<(), Guarantee> {
        if view.role == StateRole::Leader {
            match this.leaders.get(&view.term) {
                Some(first) => keeps(*first == id, Guarantee::ElectionSafety)?,
                None => {
                    keeps(this.is_complete(view), Guarantee::LeaderCompleteness)?;
                    this.to_mut().leaders.insert(view.term, id);
                }
            }
        }
        for (position, line) in view.log.iter().take(view.commit).enumerate() {
            match this.committed.get(position) {
                Some((committed, _)) => keeps(committed == line, Guarantee::StateMachineSafety)?,
                None => this.to_mut().committed.push((line.clone(), view.term)),
            }
        }
        Ok(())
    }

    /// Returns whether the log has everything that was committed in earlier terms than the node's.
    fn is_complete(&self, view: &View) -> bool {
        let in_earlier_terms = self.committed.iter().take_while(|(_, term)| *term < view.term);
        in_earlier_terms.enumerate().all(|(position, (line, _))| view.log.get(position) == Some(line))
    }

    /// Checks all nodes together.
    pub(crate) fn check(&self, views: [&View; 3]) -> Result<(), Guarantee> {
        for (position, (line, _)) in self.committed.iter().enumerate() {
            let copies = views.iter().filter(|view| view.disk.get(position) == Some(line)).count();
            keeps(copies >= 2, Guarantee::NothingCommittedIsLost)?;
        }
        let [one, two, three] = views;
        for (log, other) in [(one, two), (one, three), (two, three)] {
            keeps(match_each_other(&log.log, &other.log), Guarantee::LogMatching)?;
        }
        Ok(())
    }

    /// Returns whether entries were committed by two leaders.
    pub(crate) fn has_committed_in_two_terms(&self) -> bool {
        let terms: Vec<_> = self.committed.iter().map(|(_, term)| term).collect();
        terms.first() != terms.last()
    }
}

fn match_each_other(log: &[Line], other: &[Line]) -> bool {
    let last_shared = log.iter().zip(other).rposition(|((id, _), (other, _))| id == other);
    last_shared.is_none_or(|last| log[..=last] == other[..=last])
}

fn keeps(kept: bool, guarantee: Guarantee) -> Result<(), Guarantee> {
    if kept { Ok(()) } else { Err(guarantee) }
}
