//! Records what the nodes do for the model checker TLC, which compares it with etcd's TLA+ specification of Raft.
//!
//! etcd's `Traceetcdraft.tla` reads a file with one event a line. It checks that each event is a step which its
//! specification of Raft allows, and that the invariants of Raft hold in between. A [`Recorder`] sits beside each node,
//! and translates what the node does into these events.
//!
//! # What is translated
//! - **The beginning.** In etcd, the log of a new cluster begins with an entry in term 1 that lists the voters. Here it
//!   begins empty, so all terms and indexes are one greater in the file than in the node.
//! - **A message that changes nothing** is left out, as if the network had lost it. These are heartbeat responses,
//!   refusals in the current term, and requests that the node ignores. The text would accept some of them, but it is
//!   stricter with others: amendments 1, 3 and 6 in [`specification`](crate::specification).
//! - **A commit notice** is a heartbeat whose answer is lost.
//! - **Writes.** The text has a single step for a write and the messages that wait for it. It is recorded when the node
//!   hands out its `Ready`, because some messages leave then. So a crash has no counterpart if it undoes a write.
//! - **The commit index of a follower.** A node also learns it from refused votes and from reads. In the text, it
//!   learns it only from the leader, so the recorded commit index may be behind that of the node.
//!
//! # Where the trace ends
//! Some steps of a correct node have no counterpart in the text: pre-votes that teach a newer term, snapshots,
//! restarts, and changes of membership. The trace ends before the first of them, and says which it was. Everything
//! before it can still be checked.

mod event;
mod recorder;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, fmt, sync::Arc};

use parking_lot::Mutex;
use quorate::NodeId;

use event::{Event, Line, Message};
pub(crate) use recorder::Recorder;

/// The events of all nodes, which the recorders share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal(Arc<Mutex<TlaEvents>>);

/// What the nodes of a simulation have done, in the form that etcd's `Traceetcdraft.tla` reads. Its text is one JSON
/// object a line.
#[derive(Clone, Debug, Default)]
pub struct TlaEvents {
    events: Vec<Event>,
    end: Option<String>,
    /// The requests that were sent and have not arrived yet, by their text in the trace.
    in_flight: HashMap<String, Vec<Message>>,
}

impl Journal {
    /// Returns everything that was recorded.
    pub(crate) fn events(&self) -> TlaEvents {
        self.0.lock().clone()
    }

    fn add(&self, event: Event) {
        self.0.lock().events.push(event);
    }

    /// Returns whether the last event of this node was a write, so that another one would change nothing.
    fn has_just_written(&self, node: NodeId) -> bool {
        let events = &self.0.lock().events;
        events.iter().rfind(|event| event.is_of(node)).is_some_and(|event| event.name == "Ready")
    }

    fn has_ended(&self) -> bool {
        self.0.lock().end.is_some()
    }

    fn end(&self, why: String) {
        self.0.lock().end.get_or_insert(why);
    }

    fn record_sent(&self, envelope: String, message: Message) {
        self.0.lock().in_flight.entry(envelope).or_default().push(message);
    }

    /// Returns the translation of a request that arrives. `None` if the trace does not contain that it was sent, or if
    /// it has arrived before.
    fn take_sent(&self, envelope: &str) -> Option<Message> {
        self.0.lock().in_flight.get_mut(envelope)?.pop()
    }
}

impl TlaEvents {
    /// Returns how many events there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns whether there are none. This is always so without debug assertions, because nodes cannot be observed then.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns why the events end before the end of the simulation, if they do.
    #[must_use]
    pub fn end(&self) -> Option<&str> {
        self.end.as_deref()
    }
}

impl fmt::Display for TlaEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().enumerate().try_for_each(|(number, event)| {
            let line = serde_json::to_string(&Line::new(number, event)).map_err(|_| fmt::Error)?;
            writeln!(f, "{line}")
        })
    }
}
