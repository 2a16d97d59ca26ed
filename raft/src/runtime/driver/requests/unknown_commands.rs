//! Refuses forwarded commands that this leader's version of the state machine does not know.

use bytes::Bytes;

use crate::{
    consensus::{EntryKind, Envelope, ForwardId, Message, StateRole},
    health::{Kind, raise},
    runtime::driver::Driver,
    state_machine::UnknownCommand,
};

/// Counts the refused commands, and keeps the answers to the followers until they are sent.
pub(crate) struct UnknownCommands {
    check: Check,
    refusals: Vec<Envelope>,
    refused: u64,
}

/// The function [`StateMachine::check`](crate::StateMachine::check) of a node's state machine.
pub(crate) type Check = fn(&Bytes) -> Result<(), UnknownCommand>;

impl UnknownCommands {
    pub(crate) fn new(check: Check) -> Self {
        Self { check, refusals: Vec::new(), refused: 0 }
    }

    pub(crate) fn check(&self) -> Check {
        self.check
    }

    pub(crate) fn has_refusals(&self) -> bool {
        !self.refusals.is_empty()
    }

    pub(crate) fn take_refusals(&mut self, outbox: &mut Vec<Envelope>) {
        outbox.append(&mut self.refusals);
    }
}

impl Driver {
    /// Removes commands that the state machine [does not know](crate::StateMachine::check) from a message, so that they
    /// never get into the log. The consensus algorithm cannot do this, because it does not know the state machine.
    pub(crate) fn refuse_unknown_commands(&mut self, envelope: &mut Envelope) {
        let Message::Propose { proposals } = &mut envelope.message else { return };
        let (from, unknown, conditions) = (envelope.from, &mut self.unknown_commands, &self.conditions);
        let mut sequences = Vec::new();
        proposals.retain(|proposal| {
            if proposal.kind != EntryKind::Normal {
                return true;
            }
            let Err(error) = (unknown.check)(&proposal.data) else { return true };
            unknown.refused += 1;
            raise!(
conditions,
Kind::CommandUnknown,
                    "refused a command that {from} has forwarded: {error}; update this server if {from} runs a newer \
                     version";
                    "refused" => unknown.refused
                );
            let id = ForwardId::from_context(&proposal.context).filter(|id| id.origin == from);
            sequences.extend(id.map(|id| id.sequence));
            false
        });
        // Only the leader of that term may answer. Another node may have led that term before it was restarted with
        // this version, and may have accepted another copy of the same command. Then a refusal would be wrong.
        let (id, term) = (self.raw.id(), self.raw.hard_state().term);
        let is_leader = self.raw.role() == StateRole::Leader && envelope.term == term;
        if is_leader && !sequences.is_empty() {
            let message = Message::ProposeRefused { sequences, is_storage_full: false };
            unknown.refusals.push(Envelope { from: id, to: from, term, message });
        }
    }
}
