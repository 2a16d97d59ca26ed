//! The table of open sessions with their responses. It is the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use rpds::RedBlackTreeMapSync;

use super::{
    command::{SessionCommand, SessionId, SessionOptions, milliseconds},
    keys::{KEY_BUDGET_DEFAULT, Keys, RememberedKeys},
    response::SessionRefusal,
};
use crate::{consensus::LogIndex, state_machine::Timestamp};

/// All sessions and keys after a certain entry of the log.
pub(super) struct Table<R> {
    time: LogTime,
    /// A persistent map. A snapshot takes a copy of it, which shares its memory. A later change copies only the part
    /// that changes.
    sessions: OpenSessions<R>,
    /// When each session ends if no further command comes, the earliest first.
    ends: BTreeSet<(u64, SessionId)>,
    /// The sessions by the index of their last command.
    by_use: BTreeMap<LogIndex, SessionId>,
    pub(super) keys: Keys<R>,
}

/// The contents of the table that are part of a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Contents<R> {
    pub(super) time: LogTime,
    pub(super) sessions: OpenSessions<R>,
    pub(super) key_budget: u64,
    pub(super) keys: RememberedKeys<R>,
}

/// The log's time. It is the same on all nodes that have applied the same commands.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct LogTime {
    /// The sum of the times that all leaders have measured, in milliseconds.
    pub(super) now_ms: u64,
    /// The latest timestamp.
    pub(super) last: Timestamp,
}

/// The sessions that are open.
pub(super) type OpenSessions<R> = RedBlackTreeMapSync<SessionId, SessionState<R>>;

/// One session.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct SessionState<R> {
    pub(super) timeout_ms: u64,
    pub(super) window: u64,
    /// The log's time of its last command, in milliseconds.
    pub(super) heard_ms: u64,
    /// The index of its last command.
    pub(super) used: LogIndex,
    /// The client has acknowledged all sequence numbers below this one, and does not wait for their responses.
    pub(super) first_outstanding: u64,
    /// The responses that the client may still need, by sequence number.
    pub(super) responses: RedBlackTreeMapSync<u64, R>,
}

/// The parts of a session's command that identify it.
#[derive(Clone, Copy)]
pub(super) struct Numbered {
    pub(super) session: SessionId,
    pub(super) sequence: u64,
    pub(super) first_outstanding: u64,
}

/// What to do with a command.
pub(super) enum Decision<R> {
    /// The command has come for the first time. Apply it, and store the response with [`Table::keep`] or
    /// [`Keys::keep`].
    Apply,
    /// The command was applied before. Answer with its first response.
    Again(R),
    Refuse(SessionRefusal),
}

impl<R: Clone> Table<R> {
    pub(super) fn new() -> Self {
        let (sessions, keys) = (OpenSessions::new_sync(), RememberedKeys::new_sync());
        Self::of(Contents { time: LogTime::default(), sessions, key_budget: KEY_BUDGET_DEFAULT, keys })
    }

    pub(super) fn of(contents: Contents<R>) -> Self {
        let Contents { time, sessions, key_budget, keys } = contents;
        let ends = sessions.iter().map(|(id, state)| (state.end_ms(), *id)).collect();
        let by_use = sessions.iter().map(|(id, state)| (state.used, *id)).collect();
        Self { time, sessions, ends, by_use, keys: Keys::new(keys, key_budget) }
    }

    /// Returns a copy of the current contents. This takes the same time for any size of the table.
    pub(super) fn contents(&self) -> Contents<R> {
        let (time, sessions) = (self.time, self.sessions.clone());
        Contents { time, sessions, key_budget: self.keys.budget, keys: self.keys.remembered() }
    }

    /// Moves the log's time to the timestamp of a command. Ends the sessions whose timeout has passed, and forgets the
    /// keys whose lifetime has ended. Returns how much time has passed, in milliseconds.
    pub(super) fn advance_time(&mut self, timestamp: Timestamp) -> u64 {
        let passed_ms = timestamp.ms_since(self.time.last);
        if passed_ms == 0 {
            return 0;
        }
        self.time = LogTime { now_ms: self.time.now_ms.saturating_add(passed_ms), last: timestamp };
        while let Some((end_ms, id)) = self.ends.first().copied()
            && end_ms < self.time.now_ms
        {
            self.close(id);
        }
        self.keys.forget(self.time.now_ms);
        passed_ms
    }

    /// Returns the log's time, in milliseconds.
    pub(super) fn log_ms(&self) -> u64 {
        self.time.now_ms
    }

    /// Opens a session at `index`. If there are too many sessions, ends the ones that were not used for the longest
    /// time.
    pub(super) fn open(&mut self, index: LogIndex, nonce: u64, options: SessionOptions) -> SessionId {
        let room = usize::try_from(options.max_sessions.max(1)).unwrap_or(usize::MAX);
        while self.sessions.size() >= room
            && let Some((_, id)) = self.by_use.pop_first()
        {
            self.close(id);
        }
        let id = SessionId { index, nonce };
        let state = SessionState {
            timeout_ms: milliseconds(options.timeout),
            window: options.window.max(1),
            heard_ms: self.time.now_ms,
            used: index,
            first_outstanding: 0,
            responses: RedBlackTreeMapSync::new_sync(),
        };
        self.ends.insert((state.end_ms(), id));
        self.by_use.insert(index, id);
        self.sessions.insert_mut(id, state);
        id
    }

    /// Ends a session. Returns whether it was open.
    pub(super) fn close(&mut self, id: SessionId) -> bool {
        let Some(state) = self.sessions.get(&id) else { return false };
        let was_to_end = self.ends.remove(&(state.end_ms(), id));
        assert!(was_to_end, "{id} has no end");
        self.by_use.remove(&state.used);
        self.sessions.remove_mut(&id)
    }

    /// Notes a command of a session at `index`.
    pub(super) fn keep_alive(&mut self, id: SessionId, index: LogIndex) -> Result<(), SessionRefusal> {
        self.hear_of(id, index).map(drop)
    }

    fn hear_of(&mut self, id: SessionId, index: LogIndex) -> Result<&mut SessionState<R>, SessionRefusal> {
        let state = self.sessions.get_mut(&id).ok_or(SessionRefusal::Expired)?;
        self.by_use.remove(&std::mem::replace(&mut state.used, index));
        self.by_use.insert(index, id);
        // Many commands come within one millisecond, and most of them do not change when the session ends.
        if state.heard_ms != self.time.now_ms {
            self.ends.remove(&(state.end_ms(), id));
            state.heard_ms = self.time.now_ms;
            self.ends.insert((state.end_ms(), id));
        }
        Ok(state)
    }

    /// Decides what to do with a session's command at `index`.
    pub(super) fn decide(&mut self, index: LogIndex, command: Numbered) -> Decision<R> {
        let state = match self.hear_of(command.session, index) {
            Ok(state) => state,
            Err(refusal) => return Decision::Refuse(refusal),
        };
        state.acknowledge(command.first_outstanding);
        // Check this before the responses. The responses below the first outstanding number were forgotten, so their
        // commands would look new.
        if command.sequence < state.first_outstanding {
            return Decision::Refuse(SessionRefusal::Acknowledged);
        }
        if let Some(response) = state.responses.get(&command.sequence) {
            return Decision::Again(response.clone());
        }
        if command.sequence - state.first_outstanding >= state.window {
            return Decision::Refuse(SessionRefusal::WindowFull);
        }
        Decision::Apply
    }

    /// Stores the response to a command that had [to be applied](Decision::Apply).
    pub(super) fn keep(&mut self, command: Numbered, response: R) {
        let Some(state) = self.sessions.get_mut(&command.session) else { return };
        let is_new = !state.responses.contains_key(&command.sequence);
        assert!(is_new, "{}: command {} was applied twice", command.session, command.sequence);
        state.responses.insert_mut(command.sequence, response);
    }

    /// Replaces the response that was just stored for `command`.
    pub(super) fn replace_response(&mut self, command: &SessionCommand, response: R) {
        if let SessionCommand::Once { lifetime, key, .. } = command {
            self.keys.keep(key, self.time.now_ms, *lifetime, response);
        } else if let SessionCommand::Apply { session, sequence, .. } = command
            && let Some(state) = self.sessions.get_mut(session)
        {
            state.responses.insert_mut(*sequence, response);
        }
    }
}

impl<R> SessionState<R> {
    /// Returns the log's time after which the session ends.
    pub(super) fn end_ms(&self) -> u64 {
        self.heard_ms.saturating_add(self.timeout_ms)
    }

    /// Forgets the responses below `first_outstanding`. Commands may arrive in a different order than they were sent,
    /// so only a higher number than before counts.
    fn acknowledge(&mut self, first_outstanding: u64) {
        if first_outstanding > self.first_outstanding {
            self.first_outstanding = first_outstanding;
            while let Some((&sequence, _)) = self.responses.first()
                && sequence < first_outstanding
            {
                self.responses.remove_mut(&sequence);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_while_a_snapshot_is_written_copies_no_other_session() {
        let mut table = Table::<u64>::new();
        let ids: Vec<_> =
            (1..=100).map(|index| table.open(LogIndex(index), 0, SessionOptions::default())).collect();
        let begun = table.contents().sessions;
        table.keep_alive(ids[50], LogIndex(101)).unwrap();
        let is_copied =
            |id: &&SessionId| !std::ptr::eq(&raw const begun[*id], &raw const table.sessions[*id]);
        assert_eq!(ids.iter().filter(is_copied).count(), 1);
    }
}
