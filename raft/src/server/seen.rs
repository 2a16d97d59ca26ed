//! Tracks what a client has seen of a state, so that its later reads do not return an older state.

use super::protocol::{Answer, Response};
use crate::{env::sync::Mutex, runtime::Outcome};

/// Determines how current the reply to [`Client::look_at`](super::Client::look_at) must be. Weaker guarantees are
/// cheaper.
///
/// Every reply reflects a state that the cluster has had: all commands up to some point, in the order in which the
/// cluster has applied them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum ReadConsistency {
    /// The reply reflects every command that any client knew to be applied before, as with
    /// [`Client::look`](super::Client::look).
    ///
    /// For this, the leader asks a majority of the servers to confirm its leadership. The read fails while there is no
    /// leader.
    #[default]
    Linearizable,
    /// The client reads its own writes, and never sees an older state after a newer one. The reply reflects every
    /// command that this client knew to be applied before, and everything that it has read before on any server. It may
    /// lack recent commands of other clients.
    ///
    /// A single server answers, without asking the others. If it has not applied everything that this client has seen,
    /// it waits until it has. The first read after a command of this client is as expensive as a linearizable one,
    /// because the client does not know the position of its command in the log yet.
    ///
    /// All clones of a client share what they have seen. It is lost when the program is restarted.
    Sequential,
    /// The reply reflects what the answering server has applied. It may lack commands that this client has just sent.
    /// If another server answers the next read, that reply may be older than this one. If the server is cut off from
    /// the others, the reply can be out of date by as long as that has lasted.
    ///
    /// A single server answers, without asking the others and without waiting.
    Local,
}

/// What a client has seen of a state.
#[derive(Default)]
pub(super) struct Seen(Mutex<Memory>);

#[derive(Clone, Copy, Default)]
struct Memory {
    /// The state at this index of the log contains everything that the client has seen, except for answers without an
    /// index.
    index: u64,
    /// The number of answers without an index, such as the replies to commands.
    unplaced: u64,
    /// The number of these answers that the state at `index` contains too.
    covered: u64,
    /// The [generation](super::cluster_pin::ClusterPin::generation) of the cluster to whose log `index` belongs.
    generation: u64,
}

/// A read in progress, with what the client had seen when it began.
pub(super) struct View {
    before: Memory,
    generation: u64,
    /// The server must have applied the log up to this index. `None` if the read is linearizable.
    pub(super) at_least: Option<u64>,
}

impl Seen {
    /// Begins a read from the cluster of this generation.
    pub(super) fn begin(&self, consistency: ReadConsistency, generation: u64) -> View {
        let before = *self.0.lock();
        // A successor has a new log, which may never reach the indexes that the client has seen in the old one.
        let is_placed = before.covered == before.unplaced && before.generation == generation;
        let at_least = match consistency {
            ReadConsistency::Linearizable => None,
            ReadConsistency::Sequential => is_placed.then_some(before.index),
            ReadConsistency::Local => Some(0),
        };
        View { before, generation, at_least }
    }

    /// Processes the outcome of a read.
    pub(super) fn end(&self, view: &View, outcome: &Outcome<Answer>) {
        let &Outcome::Applied(Answer::SeenAt { index, .. }) = outcome else { return };
        let mut memory = self.0.lock();
        if view.at_least.is_none() && view.generation >= memory.generation {
            memory.covered = memory.covered.max(view.before.unplaced);
            if view.generation > memory.generation {
                (memory.generation, memory.index) = (view.generation, 0);
            }
        }
        if view.generation == memory.generation {
            memory.index = memory.index.max(index);
        } else {
            memory.unplaced += 1;
        }
    }

    /// Notes an answer without an index. Call this before the client gets the answer.
    pub(super) fn note(&self, outcome: &Outcome<Answer>) {
        if let Outcome::Applied(
            Answer::Applied(Response::Applied(_))
            | Answer::Impossible(_)
            | Answer::Seen(_)
            | Answer::State(_),
        ) = outcome
        {
            self.0.lock().unplaced += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use ReadConsistency::{Local, Sequential};

    use super::*;

    fn read(seen: &Seen, consistency: ReadConsistency, index: u64) -> Option<u64> {
        read_in(0, seen, consistency, index)
    }

    fn read_in(generation: u64, seen: &Seen, consistency: ReadConsistency, index: u64) -> Option<u64> {
        let view = seen.begin(consistency, generation);
        seen.end(&view, &Outcome::Applied(Answer::SeenAt { reply: None, index }));
        view.at_least
    }

    fn write(seen: &Seen) {
        seen.note(&Outcome::Applied(Answer::Applied(Response::Applied("reply".into()))));
    }

    #[test]
    fn a_sequential_read_requires_all_that_was_seen() {
        let seen = Seen::default();
        assert_eq!(read(&seen, Sequential, 7), Some(0));
        assert_eq!(read(&seen, Local, 5), Some(0));
        assert_eq!(read(&seen, Sequential, 9), Some(7));
        assert_eq!(read(&seen, Sequential, 9), Some(9));
    }

    #[test]
    fn the_first_read_after_a_command_is_linearizable() {
        let seen = Seen::default();
        write(&seen);
        let during = seen.begin(Sequential, 0);
        assert_eq!(during.at_least, None);
        // This command was answered after the read had begun, so the read may not have seen it.
        write(&seen);
        seen.end(&during, &Outcome::Applied(Answer::SeenAt { reply: None, index: 7 }));
        assert_eq!(read(&seen, Sequential, 8), None);
        assert_eq!(read(&seen, Sequential, 8), Some(8));
    }

    #[test]
    fn a_client_goes_on_with_a_log_that_begins_anew() {
        let seen = Seen::default();
        assert_eq!(read(&seen, Sequential, 1_000), Some(0));
        let late = seen.begin(Sequential, 0);
        assert_eq!(read_in(1, &seen, Local, 5), Some(0));
        assert_eq!(read_in(1, &seen, Sequential, 20), None);
        assert_eq!(read_in(1, &seen, Sequential, 21), Some(20));
        // This index may belong to either log.
        seen.end(&late, &Outcome::Applied(Answer::SeenAt { reply: None, index: 1_001 }));
        assert_eq!(read_in(1, &seen, Sequential, 22), None);
        assert_eq!(read_in(1, &seen, Sequential, 22), Some(22));
    }
}
