//! The requests with which a server [rebuilds](crate::runtime::driver::snapshot::rebuild) a node's state.

use super::Handle;
use crate::{
    consensus::LogIndex,
    runtime::{
        driver::{
            requests::exports::Export,
            snapshot::rebuild::{Pause, RebuildRequest},
        },
        main_loop::mailbox::Control,
        request::{completion::Completion, ticket::Ticket},
    },
    state_machine::StateMachine,
};

impl<S: StateMachine> Handle<S> {
    /// Returns whether the stored snapshot contains the entries up to `last`. If this `is_first`, the node makes such a
    /// snapshot, and removes these entries from its log.
    pub(crate) fn discard_log(&self, last: LogIndex, is_first: bool) -> Ticket<bool> {
        let (completion, ticket) = Completion::ticket();
        self.tell(Control::Rebuild(RebuildRequest::discard(last, is_first, completion)));
        ticket
    }

    /// Copies the state that the node has now. Unlike [`export`](Self::export), this needs no leader.
    pub(crate) fn export_applied(&self) -> Ticket<Export> {
        let (completion, ticket) = Completion::ticket();
        self.tell(Control::Rebuild(RebuildRequest::export(completion)));
        ticket
    }

    /// Keeps the node from applying entries, until the result is passed to [`rebuild`](Self::rebuild) or dropped.
    pub(crate) fn pause_for_rebuild(&self) -> Ticket<Pause> {
        let (completion, ticket) = Completion::ticket();
        self.tell(Control::Rebuild(RebuildRequest::pause(completion)));
        ticket
    }

    /// Replaces the state durably with `copy`. After an error, the node continues with the state that it had.
    pub(crate) fn rebuild(&self, pause: Pause, copy: Export) -> Ticket<Result<(), String>> {
        let (completion, ticket) = Completion::ticket();
        self.tell(Control::Rebuild(RebuildRequest::replace(pause, copy, completion)));
        ticket
    }
}
