//! Lets tests observe every call to a node, and compare the result with a specification.

use super::{
    message::Envelope,
    quorum::ConfChange,
    raw_node::RawNode,
    ready::Ready,
    types::{EntryId, LogIndex},
};

/// Observes every call to a [`RawNode`]. This works only in debug builds, so that it costs nothing in production.
pub trait Tracer: Send {
    /// Is called after each call. `node` is the node after the call, and `last` is the last entry of its log.
    fn after(&mut self, call: &Call<'_>, node: &RawNode, last: EntryId);
}

/// A call to a [`RawNode`].
#[derive(Debug)]
pub enum Call<'a> {
    /// [`RawNode::step`] has processed this message.
    Step {
        /// The message.
        envelope: &'a Envelope,
        /// Whether the call returned no error.
        is_sound: bool,
    },
    /// [`RawNode::apply_conf_change`] was called with this change.
    Change(&'a ConfChange),
    /// [`RawNode::ready`] has returned this.
    Ready(&'a Ready),
    /// [`RawNode::on_written`] was called with this number.
    Written(u64),
    /// [`RawNode::on_applied`] was called with this index.
    Applied(LogIndex),
    /// Any other call, such as a tick or a proposal.
    Other,
}

/// The tracers of a node. Release builds do not have any.
#[derive(Default)]
pub(super) struct Tracers {
    #[cfg(debug_assertions)]
    all: Vec<Box<dyn Tracer>>,
}

impl RawNode {
    /// Adds a tracer to this node. Release builds ignore it.
    #[doc(hidden)]
    #[cfg_attr(
        not(debug_assertions),
        expect(clippy::unused_self, reason = "release builds have no witnesses")
    )]
    pub fn add_tracer(&mut self, tracer: Box<dyn Tracer>) {
        #[cfg(debug_assertions)]
        {
            self.tracers.all.push(tracer);
        }
        #[cfg(not(debug_assertions))]
        drop(tracer);
    }

    /// Returns a copy of the message for the tracers, if there are any.
    #[inline]
    pub(super) fn copy_for_tracers(&self, envelope: &Envelope) -> Option<Envelope> {
        #[cfg(debug_assertions)]
        let is_witnessed = !self.tracers.all.is_empty();
        #[cfg(not(debug_assertions))]
        let is_witnessed = false;
        is_witnessed.then(|| envelope.clone())
    }

    /// Passes a call that has just ended to the tracers.
    #[inline]
    pub(super) fn notify_tracers(&mut self, call: &Call<'_>) {
        #[cfg(debug_assertions)]
        if !self.tracers.all.is_empty() {
            let mut tracers = std::mem::take(&mut self.tracers.all);
            let last = self.raft.log.last_id();
            tracers.iter_mut().for_each(|tracer| tracer.after(call, self, last));
            self.tracers.all = tracers;
        }
        #[cfg(not(debug_assertions))]
        let _ = call;
    }
}
