//! Lets tests observe every call to a node, and compare the result with a specification, as
//! `tests/randomized` does.

use alloc::{boxed::Box, vec::Vec};

use super::{
    message::Envelope,
    raw_node::RawNode,
    ready::{AppliedConfChange, Ready},
    types::{EntryId, LogIndex},
};

/// When false, tracing is compiled out, so it costs nothing in production.
const IS_ENABLED: bool = cfg!(any(debug_assertions, feature = "tracer"));

/// Observes every call to a [`RawNode`]. This works only in debug builds, or with the feature `tracer`.
pub trait Tracer: Send {
    /// Invoked after each call, with the updated `node` and its `last` log entry.
    fn after(&mut self, call: &Call<'_>, node: &RawNode, last: EntryId);
}

/// A call to a [`RawNode`].
#[derive(Debug)]
pub enum Call<'a> {
    /// The tracer was added. This is always the first event.
    Added,
    /// [`RawNode::step`] has processed this message.
    Step {
        /// The message.
        envelope: &'a Envelope,
        /// Whether the call succeeded.
        is_valid: bool,
    },
    /// [`RawNode::ready`] is returning a `Ready`.
    Ready {
        /// The `Ready`, before messages released by earlier writes are added.
        ready: &'a Ready,
        /// The messages held until this `Ready`'s write is durable.
        held: &'a [Envelope],
    },
    /// [`RawNode::ready`] applied this membership change from the last `Ready`'s committed entries.
    Change(&'a AppliedConfChange),
    /// This held message was released because its write is durable.
    Released(&'a Envelope),
    /// [`RawNode::on_persist_ready`] was called with this number.
    Written(u64),
    /// [`RawNode::advance_apply_to`] was called. The index includes any trailing no-ops and membership
    /// changes, which count as applied.
    Applied(LogIndex),
    /// Any other call, such as a tick or a proposal.
    Other,
}

/// Adds a tracer to `node`. Does nothing if tracing is compiled out.
pub fn add_tracer(node: &mut RawNode, mut tracer: Box<dyn Tracer>) {
    if IS_ENABLED {
        tracer.after(&Call::Added, node, node.raft.log.last_id());
        node.tracers.push(tracer);
    }
}

impl RawNode {
    #[inline]
    pub(super) fn is_traced(&self) -> bool {
        IS_ENABLED && !self.tracers.is_empty()
    }

    #[inline]
    pub(super) fn notify_tracers_of_ready(&mut self, ready: &Ready) {
        if self.is_traced() {
            let held: Vec<_> = self.raft.outbox.held_for(ready.number).cloned().collect();
            self.notify_tracers(&Call::Ready { ready, held: &held });
        }
    }

    /// Notifies the tracers of a completed call.
    #[inline]
    pub(super) fn notify_tracers(&mut self, call: &Call<'_>) {
        if self.is_traced() {
            let mut tracers = core::mem::take(&mut self.tracers);
            let last = self.raft.log.last_id();
            for tracer in &mut tracers {
                tracer.after(call, self, last);
            }
            self.tracers = tracers;
        }
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;
    use crate::{Config, MemStorage, NodeId};

    impl Tracer for Sender<bool> {
        fn after(&mut self, call: &Call<'_>, _node: &RawNode, _last: EntryId) {
            self.send(matches!(call, Call::Ready { .. })).unwrap();
        }
    }

    fn node() -> RawNode {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        RawNode::with_seed(Config::new(NodeId(1)), MemStorage::with_voters([NodeId(1)]), logger, 0).unwrap()
    }

    /// Guards against tracer-based checks passing vacuously.
    #[test]
    fn tracer_observes_calls_once_added() {
        let mut node = node();
        let (tracer, calls) = channel();
        add_tracer(&mut node, Box::new(tracer));
        node.tick();
        let _ready = node.ready().unwrap();
        assert!(calls.try_iter().any(|is_ready| is_ready));
    }
}
