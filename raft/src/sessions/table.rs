//! The table of open sessions with their responses. Its [records](super::budget) are the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use rpds::RedBlackTreeMapSync;

use super::{
    budget::{BUDGET_DEFAULT, COMMAND_BYTES, SESSION_BYTES, Shares, Stored},
    command::{SessionCommand, SessionId, SessionOptions, milliseconds},
    response::{SessionRefusal, StoredResponse},
};
use crate::{
    consensus::LogIndex,
    state_machine::{SessionUsage, Timestamp},
};

/// The sessions get this many bytes even if the budget is tiny, because no client could work without a session.
const SESSIONS_BYTES_MIN: u64 = 64 << 10;

/// All sessions after a certain entry of the log.
pub(super) struct Table<R> {
    time: LogTime,
    /// A persistent map. A snapshot takes a copy of it, which shares its memory. A later change copies only the part
    /// that changes.
    sessions: OpenSessions<R>,
    /// When each session ends if no further command comes, the earliest first.
    ends: BTreeSet<(u64, SessionId)>,
    /// The charges for the records of each session, by the index of its last command.
    records: Shares<(LogIndex, SessionId)>,
    large_responses: LargeResponses,
    /// The budget in bytes. All nodes must apply the same commands, so it is set through the log.
    budget: u64,
    /// See [`SessionUsage::evictions`].
    evictions: u64,
}

/// The charges for large responses, by their sessions and sequence numbers.
type LargeResponses = Shares<(SessionId, u64)>;

/// The contents of the table that are part of a snapshot.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Contents<R> {
    pub(super) time: LogTime,
    pub(super) sessions: OpenSessions<R>,
    pub(super) budget: u64,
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
    /// The client that is charged for the session.
    pub(super) client: u64,
    pub(super) timeout_ms: u64,
    pub(super) window: u64,
    /// The log's time of its last command, in milliseconds.
    pub(super) used_ms: u64,
    /// The index of its last command.
    pub(super) used: LogIndex,
    /// The client has acknowledged all sequence numbers below this one, and does not wait for their responses.
    pub(super) first_outstanding: u64,
    /// The responses that the client may still need, by sequence number. They change with every command, and the window
    /// limits their number. So copying them once for each snapshot costs less than a persistent map.
    pub(super) responses: BTreeMap<u64, Stored<R>>,
}

/// The parts of a session's command that identify it.
#[derive(Clone, Copy)]
pub(super) struct CommandId {
    pub(super) session: SessionId,
    pub(super) sequence: u64,
    pub(super) first_outstanding: u64,
}

/// What to do with a command.
pub(super) enum Decision<R> {
    /// The command has come for the first time. Apply it, and store the response with [`Table::keep`].
    Apply,
    /// The command was applied before. Answer with its first response.
    Duplicate(R),
    Refuse(SessionRefusal),
}

impl<R: StoredResponse> Table<R> {
    pub(super) fn new() -> Self {
        let sessions = OpenSessions::new_sync();
        Self::of(Contents { time: LogTime::default(), sessions, budget: BUDGET_DEFAULT })
    }

    pub(super) fn of(contents: Contents<R>) -> Self {
        let Contents { time, sessions, budget } = contents;
        let ends = sessions.iter().map(|(id, state)| (state.end_ms(), *id)).collect();
        let (mut records, mut large_responses) = (Shares::new(), Shares::new());
        for (id, state) in &sessions {
            records.update(state.client, None, Some(state.charge(*id)));
            for (sequence, response) in &state.responses {
                large_responses.update(state.client, None, response.charge(|| (*id, *sequence)));
            }
        }
        Self { time, sessions, ends, records, large_responses, budget, evictions: 0 }
    }

    /// Returns a copy of the current contents. This takes the same time for any size of the table.
    pub(super) fn contents(&self) -> Contents<R> {
        let (time, sessions) = (self.time, self.sessions.clone());
        Contents { time, sessions, budget: self.budget }
    }

    pub(super) fn usage(&self) -> SessionUsage {
        SessionUsage {
            budget: self.budget,
            sessions: self.sessions.size() as u64,
            session_bytes: self.session_bytes(),
            evictions: self.evictions,
        }
    }

    const fn session_bytes(&self) -> u64 {
        self.records.bytes() + self.large_responses.bytes()
    }

    pub(super) fn set_budget(&mut self, bytes: u64) {
        self.budget = bytes;
        self.evict();
    }

    /// Ends sessions and discards large responses until the rest fits into the budget.
    fn evict(&mut self) {
        let limit = (self.budget / 8).max(SESSIONS_BYTES_MIN);
        // Only the records decide which sessions end, because the sizes of responses may differ between nodes. They get
        // half of the room, so that the other half is always free for responses.
        while self.records.bytes() > limit / 2
            && let Some((_, id)) = self.records.next_to_evict()
        {
            self.close(id);
            self.evictions += 1;
        }
        while self.session_bytes() > limit
            && let Some((id, sequence)) = self.large_responses.next_to_evict()
        {
            self.store(id, sequence, None);
            self.evictions += 1;
        }
    }

    /// Moves the log's time to the timestamp of a command. Ends the sessions whose timeout has passed. Returns
    /// how much time has passed, in milliseconds.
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
        passed_ms
    }

    /// Opens a session at `index`. If there is no room for it, another one ends.
    pub(super) fn open(
        &mut self,
        index: LogIndex,
        nonce: u64,
        client: u64,
        options: SessionOptions,
    ) -> SessionId {
        let id = SessionId { index, nonce };
        let state = SessionState {
            client,
            timeout_ms: milliseconds(options.timeout),
            window: options.window.max(1),
            used_ms: self.time.now_ms,
            used: index,
            first_outstanding: 0,
            responses: BTreeMap::new(),
        };
        self.ends.insert((state.end_ms(), id));
        self.records.update(client, None, Some(state.charge(id)));
        self.sessions.insert_mut(id, state);
        self.evict();
        id
    }

    /// Ends a session. Returns whether it was open.
    pub(super) fn close(&mut self, id: SessionId) -> bool {
        let Some(state) = self.sessions.get(&id) else { return false };
        let was_to_end = self.ends.remove(&(state.end_ms(), id));
        assert!(was_to_end, "{id} has no end");
        self.records.update(state.client, Some(state.charge(id)), None);
        for (sequence, response) in &state.responses {
            self.large_responses.update(state.client, response.charge(|| (id, *sequence)), None);
        }
        self.sessions.remove_mut(&id)
    }

    /// Notes a command of a session at `index`.
    pub(super) fn keep_alive(&mut self, id: SessionId, index: LogIndex) -> Result<(), SessionRefusal> {
        self.touch(id, index, 0).map(drop)
    }

    /// Notes a command of a session at `index`, which acknowledges the responses below `first_outstanding`.
    fn touch(
        &mut self,
        id: SessionId,
        index: LogIndex,
        first_outstanding: u64,
    ) -> Result<&SessionState<R>, SessionRefusal> {
        let state = self.sessions.get_mut(&id).ok_or(SessionRefusal::Expired)?;
        let before = state.charge(id);
        state.used = index;
        state.acknowledge(id, first_outstanding, &mut self.large_responses);
        self.records.update(state.client, Some(before), Some(state.charge(id)));
        // Many commands come within one millisecond, and most of them do not change when the session ends.
        if state.used_ms != self.time.now_ms {
            self.ends.remove(&(state.end_ms(), id));
            state.used_ms = self.time.now_ms;
            self.ends.insert((state.end_ms(), id));
        }
        Ok(state)
    }

    /// Decides what to do with a session's command at `index`.
    pub(super) fn decide(&mut self, index: LogIndex, command: CommandId) -> Decision<R> {
        let state = match self.touch(command.session, index, command.first_outstanding) {
            Ok(state) => state,
            Err(refusal) => return Decision::Refuse(refusal),
        };
        // Check this before the responses. The responses below the first outstanding number were forgotten, so their
        // commands would look new.
        if command.sequence < state.first_outstanding {
            return Decision::Refuse(SessionRefusal::Acknowledged);
        }
        if let Some(response) = state.responses.get(&command.sequence) {
            return response.repeat();
        }
        if command.sequence - state.first_outstanding >= state.window {
            return Decision::Refuse(SessionRefusal::WindowFull);
        }
        Decision::Apply
    }

    /// Stores the response to a command that had [to be applied](Decision::Apply).
    pub(super) fn keep(&mut self, command: CommandId, response: R) {
        let is_new = self.store(command.session, command.sequence, Some(response));
        assert!(is_new, "{}: command {} was applied twice", command.session, command.sequence);
        self.evict();
    }

    /// Stores the response to a command of a session, or discards it. Returns whether the command had no record yet.
    fn store(&mut self, id: SessionId, sequence: u64, response: Option<R>) -> bool {
        let Some(state) = self.sessions.get_mut(&id) else { return true };
        let (before, response) = (state.charge(id), Stored::new(response));
        let old = state.responses.get(&sequence).map(|old| old.charge(|| (id, sequence)));
        self.large_responses.update(state.client, old.flatten(), response.charge(|| (id, sequence)));
        state.responses.insert(sequence, response);
        self.records.update(state.client, Some(before), Some(state.charge(id)));
        old.is_none()
    }

    /// Replaces the response that was just stored for `command`.
    pub(super) fn replace_response(&mut self, command: &SessionCommand, response: R) {
        if let SessionCommand::Apply { session, sequence, .. } = command {
            self.store(*session, *sequence, Some(response));
        }
        self.evict();
    }
}

impl<R: StoredResponse> SessionState<R> {
    /// Returns the session's entry in the [`Shares`] of records.
    fn charge(&self, id: SessionId) -> ((LogIndex, SessionId), u64) {
        ((self.used, id), SESSION_BYTES + COMMAND_BYTES * self.responses.len() as u64)
    }

    /// Returns the log's time after which the session ends.
    pub(super) fn end_ms(&self) -> u64 {
        self.used_ms.saturating_add(self.timeout_ms)
    }

    /// Forgets the responses below `first_outstanding`. Commands may arrive in a different order than they were sent,
    /// so only a higher number than before counts.
    fn acknowledge(&mut self, id: SessionId, first_outstanding: u64, large_responses: &mut LargeResponses) {
        if first_outstanding > self.first_outstanding {
            self.first_outstanding = first_outstanding;
            while let Some(first) = self.responses.first_entry()
                && *first.key() < first_outstanding
            {
                let (sequence, response) = first.remove_entry();
                large_responses.update(self.client, response.charge(|| (id, sequence)), None);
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
            (1..=100).map(|index| table.open(LogIndex(index), 0, 0, SessionOptions::default())).collect();
        let begun = table.contents().sessions;
        table.keep_alive(ids[50], LogIndex(101)).unwrap();
        let is_copied =
            |id: &&SessionId| !std::ptr::eq(&raw const begun[*id], &raw const table.sessions[*id]);
        assert_eq!(ids.iter().filter(is_copied).count(), 1);
    }
}
