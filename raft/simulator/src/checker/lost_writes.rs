//! What nodes have forgotten because their disks were restored from an old backup.
//!
//! Such a node has made promises that its disk does not contain: votes, terms, and acknowledged entries. Until a leader
//! tells it that entries are missing, no implementation of Raft can prevent it from breaking them. If that happens, the
//! simulation ends without a violation ([`FORGOTTEN`]).
//!
//! Once the node was told, and all writes to its disk have finished, it has had the time to store this fact. From then
//! on it must keep all its promises, even if its process is restarted, until a leader has sent it everything that is
//! missing ([`LOSS_REMEMBERED`]).

use super::{
    Checker,
    invariants::{FORGOTTEN, LOSS_REMEMBERED},
    main_loop::NodeView,
};
use crate::violation::{BrokenGuarantee, ensure};
use quorate::{EntryId, Envelope, Message, NodeId, Term};

/// What a restored disk does not contain any more.
pub(super) struct Forgotten {
    /// The latest term of the node, and its vote in that term.
    term: Term,
    vote: Option<NodeId>,
    /// The last entry that it had acknowledged.
    last: EntryId,
    knowledge: Knowledge,
}

/// What a node knows about its missing entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    Nothing,
    /// A leader tells it, in a message that the node handles in its current turn.
    Hears {
        leader: NodeId,
        term: Term,
    },
    /// It knows that entries are missing, but may not have stored this fact yet.
    Knows,
    /// It has had the time to store this fact.
    Durable,
}

/// A promise that a node is about to make.
pub(super) enum Promise {
    /// Its vote for a candidate, with the last entry of the candidate's log if that is known.
    Vote { candidate: NodeId, last: Option<EntryId> },
    /// It follows the leader of a term.
    Loyalty,
    /// It leads a term, and so should have everything that was committed before. It was found out that it does not.
    Office,
}

impl Forgotten {
    /// Returns whether the node would have refused to make this promise if it had kept its disk.
    fn forbids(&self, node: NodeId, term: Term, promise: &Promise) -> bool {
        match promise {
            Promise::Loyalty => term < self.term,
            Promise::Office => true,
            Promise::Vote { candidate, last } => {
                // A node campaigns only once in a term.
                let voted = self.vote.is_some_and(|vote| vote != *candidate || vote == node);
                let is_taken_back = term < self.term || (term == self.term && voted);
                is_taken_back || last.is_some_and(|last| last < self.last)
            }
        }
    }
}

impl Checker {
    /// Records that a node's disk is replaced by an older backup of itself.
    pub(crate) fn on_disk_restored(&mut self, id: NodeId) {
        let node = self.node(id);
        let held = node.disk.durable();
        let (state, last) = (held.hard_state, held.log.last());
        // Other nodes still rely on the entries that it had acknowledged.
        node.lost = node.lost.take().or_else(|| Some(node.disk.durable().log.clone()));
        node.is_restored = true;
        let knowledge = Knowledge::Nothing;
        self.forgotten.insert(id, Forgotten { term: state.term, vote: state.vote, last, knowledge });
    }

    /// Returns whether a node with a restored disk still lacks anything.
    pub(crate) fn has_forgotten(&self, id: NodeId) -> bool {
        self.forgotten.contains_key(&id)
    }

    /// Returns a node whose restored disk lacks entries that it had acknowledged, if there is one.
    pub(crate) fn lacks_entries(&self) -> Option<NodeId> {
        let lacks = |id: &NodeId, forgotten: &Forgotten| {
            self.nodes.get(id).is_some_and(|node| node.disk.durable().log.last() < forgotten.last)
        };
        self.forgotten.iter().find(|(id, forgotten)| lacks(id, forgotten)).map(|(id, _)| *id)
    }

    /// Drops what is stored about a node, because it is gone for good.
    pub(crate) fn on_retired(&mut self, id: NodeId) {
        self.forgotten.remove(&id);
    }

    /// Returns true once, when the node's disk contains everything again that the node had promised.
    pub(crate) fn is_repaired(&mut self, id: NodeId) -> bool {
        let Some(forgotten) = self.forgotten.get(&id) else { return false };
        let node = self.nodes.entry(id).or_default();
        let held = node.disk.durable();
        let last = held.log.last();
        // A candidate has no entry of the term in which it campaigns. So a node with an entry of that term does not
        // vote for it.
        let is_late = held.term() > forgotten.term || last.term >= forgotten.term;
        // The node does not vote until it knows that nothing is missing any more.
        let refuses_votes = held.hard_state.has_lost_entries || node.hard_state.has_lost_entries;
        let is_repaired = !node.is_restored && !refuses_votes && last >= forgotten.last && is_late;
        if is_repaired {
            node.lost = None;
            self.forgotten.remove(&id);
        }
        is_repaired
    }

    /// Records that a node handles a message, in which a leader may tell it that it has lost entries.
    pub(crate) fn on_heard(&mut self, id: NodeId, envelope: &Envelope) {
        let Some(forgotten) = self.forgotten.get_mut(&id) else { return };
        let (Message::Heartbeat { commit, .. } | Message::CommitNotice { commit }) = &envelope.message else {
            return;
        };
        let last = self.nodes.get(&id).map_or(EntryId::ZERO, |node| node.log.last());
        // The leader of an earlier term does not know everything that this node has promised.
        let tells = envelope.term >= forgotten.term && *commit > last.index;
        if tells && forgotten.knowledge == Knowledge::Nothing {
            forgotten.knowledge = Knowledge::Hears { leader: envelope.from, term: envelope.term };
        }
    }

    /// Records after a turn of a node's loop whether it has learned of its missing entries. It has if it follows the
    /// leader that has told it.
    pub(super) fn record_knowledge(&mut self, id: NodeId, shown: &NodeView<'_>) {
        let Some(forgotten) = self.forgotten.get_mut(&id) else { return };
        let is_idle = self.nodes.get(&id).is_some_and(|node| node.disk.is_idle());
        forgotten.knowledge = match forgotten.knowledge {
            Knowledge::Hears { leader, term } => {
                let is_believed = shown.leader == Some(leader) && shown.hard_state.term == term;
                if is_believed { Knowledge::Knows } else { Knowledge::Nothing }
            }
            Knowledge::Knows if is_idle => Knowledge::Durable,
            same @ (Knowledge::Nothing | Knowledge::Knows | Knowledge::Durable) => same,
        };
    }

    /// Records that the node's process has ended. What it had not stored is forgotten again.
    pub(super) fn forget_what_is_not_durable(&mut self, id: NodeId) {
        if let Some(forgotten) = self.forgotten.get_mut(&id)
            && forgotten.knowledge != Knowledge::Durable
        {
            forgotten.knowledge = Knowledge::Nothing;
        }
    }

    /// Checks a promise that a node makes. With its old disk, it might have refused.
    pub(super) fn check_memory(
        &self,
        id: NodeId,
        term: Term,
        promise: &Promise,
    ) -> Result<(), BrokenGuarantee> {
        let Some(forgotten) = self.forgotten.get(&id) else { return Ok(()) };
        let Forgotten { term: was, vote, last, knowledge } = forgotten;
        let name = if *knowledge == Knowledge::Durable { LOSS_REMEMBERED } else { FORGOTTEN };
        ensure(!forgotten.forbids(id, term, promise), name, || {
            let what = match promise {
                Promise::Loyalty => "follows the leader of".to_owned(),
                Promise::Office => "leads".to_owned(),
                Promise::Vote { candidate, last: Some(last) } => {
                    format!("votes for {candidate}, whose log ends at {last}, in")
                }
                Promise::Vote { candidate, last: None } => format!("votes for {candidate} in"),
            };
            format!(
                "{id} {what} term {term}, but before its disk was restored, it was in term {was}, had voted for \
                 {vote:?}, and had acknowledged {last}"
            )
        })
    }
}
