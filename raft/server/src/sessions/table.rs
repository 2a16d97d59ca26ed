//! The table of open sessions with their responses, and its two limits.
//!
//! The table stores two kinds of data:
//!
//! - A **record** notes that a session is open or that a command was applied. Records drive deduplication, so
//!   they are identical on every node. When there are too many, the least recently used session is evicted.
//! - A **large response** may differ in size between nodes, for example while a rolling upgrade adds a field
//!   to a reply. Its size must therefore never affect whether a command is applied. When space runs out, the
//!   largest response is discarded but its record is kept.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
};

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::{
    command::{SessionCommand, SessionId, SessionOptions, milliseconds},
    response::{Reply, SessionRejection, SessionResponse},
};
use crate::{consensus::LogIndex, metrics::Encoder, node::internals::Timestamp};

/// Resource usage of a group's sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SessionUsage {
    /// The number of open sessions.
    pub sessions: u64,
    /// The size of the stored responses in bytes, as counted against the limit.
    pub response_bytes: u64,
    /// The number of sessions and responses evicted since the server started or, in a named group, since the
    /// replica started.
    pub evictions: u64,
}

impl SessionUsage {
    pub(crate) fn collect(self, out: &mut Encoder<'_>) {
        out.gauge("quorate_sessions", "Number of open client sessions", self.sessions);
        let help = "Total size of the replies stored in sessions";
        out.gauge("quorate_session_reply_bytes", help, self.response_bytes);
        let help = "Sessions and replies evicted to stay within the session limits";
        out.counter("quorate_session_evictions", help, self.evictions);
    }
}

// Changing any of the next four constants changes the results of commands in existing logs.

/// The maximum number of open sessions.
const SESSIONS_MAX: usize = 32_768;

/// Number of most recently used sessions to search when deduplicating a retried open request.
const REPEAT_DISTANCE: usize = 256;

/// Maximum total size of the responses stored by all sessions.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// Bytes charged for each unacknowledged command, even if its response was discarded.
pub(super) const RECORD_BYTES: u64 = 256;

/// A response of up to this size is included in [`RECORD_BYTES`], and is never discarded.
pub(super) const SMALL_RESPONSE_BYTES: usize = 64;

/// Session table limits. Only tests override the defaults above.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) sessions: usize,
    pub(super) response_bytes: u64,
}

/// All sessions as of the last applied log entry.
pub(crate) struct SessionTable {
    time: LogTime,
    /// The open sessions. The map is persistent (copy-on-write), so that a snapshot's copy shares memory with
    /// it and later updates copy only what they change.
    sessions: OpenSessions,
    /// Each session's expiry time, earliest first.
    ends: BTreeSet<(u64, SessionId)>,
    /// The log index of each session's last command, least recently used first.
    last_uses: BTreeSet<(LogIndex, SessionId)>,
    sizes: ResponseSizes,
    pub(super) limits: Limits,
    /// See [`SessionUsage::evictions`].
    evictions: u64,
}

/// The sizes of the stored responses of all sessions.
#[derive(Default)]
struct ResponseSizes {
    record_bytes: u64,
    large_bytes: u64,
    /// The size, session and sequence number of each large response, largest first.
    large: BTreeSet<(Reverse<u64>, SessionId, u64)>,
}

/// The part of the session table that is stored in snapshots.
#[derive(Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct StoredSessions {
    pub(super) time: LogTime,
    pub(super) sessions: OpenSessions,
}

/// Log time, which is identical on all nodes that have applied the same commands.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct LogTime {
    /// Total elapsed time measured by all leaders so far, in milliseconds.
    pub(super) now_ms: u64,
    /// The latest timestamp.
    pub(super) last: Timestamp,
}

pub(super) type OpenSessions = RedBlackTreeMapSync<SessionId, SessionState>;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct SessionState {
    pub(super) timeout_ms: u64,
    pub(super) window: u64,
    /// Log time of the session's last command, in milliseconds.
    pub(super) used_ms: u64,
    /// Log index of the session's last command.
    pub(super) used: LogIndex,
    /// The client has acknowledged all lower sequence numbers and no longer needs their responses.
    pub(super) first_outstanding: u64,
    /// The responses that the client may still need, by sequence number. They change with every command and
    /// are bounded by the window, so copying them once per snapshot is cheaper than a persistent map.
    pub(super) responses: BTreeMap<u64, Option<Reply>>,
}

impl SessionTable {
    pub(crate) fn new() -> Self {
        Self::of(StoredSessions::default())
    }

    pub(crate) fn of(contents: StoredSessions) -> Self {
        let StoredSessions { time, sessions } = contents;
        let ends = sessions.iter().map(|(id, state)| (state.end_ms(), *id)).collect();
        let last_uses = sessions.iter().map(|(id, state)| (state.used, *id)).collect();
        let mut sizes = ResponseSizes::default();
        for (id, state) in &sessions {
            for (sequence, response) in &state.responses {
                sizes.add(*id, *sequence, response);
            }
        }
        let limits = Limits { sessions: SESSIONS_MAX, response_bytes: RESPONSE_BYTES_MAX };
        Self { time, sessions, ends, last_uses, sizes, limits, evictions: 0 }
    }

    /// Returns a copy of the current contents in constant time.
    pub(crate) fn contents(&self) -> StoredSessions {
        StoredSessions { time: self.time, sessions: self.sessions.clone() }
    }

    /// Lowers the limits for a test. All replicas must have the same ones.
    pub(crate) const fn set_limits(&mut self, (sessions, response_bytes): (usize, u64)) {
        self.limits = Limits { sessions, response_bytes };
    }

    /// Replaces the sessions and the time.
    pub(crate) fn restore(&mut self, contents: StoredSessions) {
        *self = Self { limits: self.limits, evictions: self.evictions, ..Self::of(contents) };
    }

    /// Handles the command at log index `index`. Call [`advance_time`](Self::advance_time) first. Invokes
    /// `apply` if the command has a payload and is not a duplicate.
    pub(crate) fn apply<E>(
        &mut self,
        index: LogIndex,
        command: &SessionCommand,
        apply: impl FnOnce(&Bytes) -> Result<Reply, E>,
    ) -> Result<SessionResponse, E> {
        Ok(match *command {
            SessionCommand::Plain(ref command) => SessionResponse::Applied(apply(command)?),
            SessionCommand::Open { nonce, options } => {
                SessionResponse::Opened(self.open(index, nonce, options))
            }
            SessionCommand::Apply { session, sequence, first_outstanding, is_ordered, ref command } => {
                let state = self.touch(session, index, first_outstanding);
                match state.and_then(|state| state.stored(sequence, is_ordered)) {
                    Ok(Some(reply)) => SessionResponse::Applied(reply),
                    Ok(None) => {
                        let reply = apply(command)?;
                        let is_new = self.store(session, sequence, Some(reply.clone()));
                        assert!(is_new, "{session:?}: command {sequence} was applied twice");
                        self.evict();
                        SessionResponse::Applied(reply)
                    }
                    Err(rejection) => SessionResponse::Rejected(rejection),
                }
            }
            SessionCommand::Close(session) => {
                // Closing a session is idempotent.
                self.close(session);
                SessionResponse::Closed
            }
            SessionCommand::AdvanceTime => SessionResponse::Done,
        })
    }

    pub(crate) fn usage(&self) -> SessionUsage {
        SessionUsage {
            sessions: self.sessions.size() as u64,
            response_bytes: self.sizes.bytes(),
            evictions: self.evictions,
        }
    }

    /// Evicts sessions and discards large responses until the table is within its limits.
    fn evict(&mut self) {
        let Limits { sessions, response_bytes } = self.limits;
        // Session eviction must depend only on records, because response sizes may differ between nodes.
        while (self.sessions.size() > sessions || self.sizes.record_bytes > response_bytes)
            && let Some(&(_, id)) = self.last_uses.first()
        {
            self.close(id);
            self.evictions += 1;
        }
        while self.sizes.bytes() > response_bytes
            && let Some(&(_, id, sequence)) = self.sizes.large.first()
        {
            self.store(id, sequence, None);
            self.evictions += 1;
        }
    }

    /// Advances log time to a command's timestamp and expires timed-out sessions. Returns the elapsed time in
    /// milliseconds.
    pub(crate) fn advance_time(&mut self, timestamp: Timestamp) -> u64 {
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

    /// Opens a session at `index`, evicting another one if the table is full.
    fn open(&mut self, index: LogIndex, nonce: u64, options: SessionOptions) -> SessionId {
        // A client retries the open request if the response is late. The retry closes the unused session with
        // the same nonce and gets a new one, so that two clients never share a session even if their nonces
        // are not random. If the original request arrives after the retry, the client finds its session
        // expired and opens another.
        let mut latest = self.last_uses.iter().rev().take(REPEAT_DISTANCE);
        if let Some(&(_, unused)) = latest.find(|(used, id)| id.nonce == nonce && id.index == *used) {
            self.close(unused);
        }
        let id = SessionId { index, nonce };
        let state = SessionState {
            timeout_ms: milliseconds(options.timeout),
            window: options.window.max(1),
            used_ms: self.time.now_ms,
            used: index,
            first_outstanding: 0,
            responses: BTreeMap::new(),
        };
        self.ends.insert((state.end_ms(), id));
        self.last_uses.insert((index, id));
        self.sessions.insert_mut(id, state);
        self.evict();
        id
    }

    /// Closes a session if it is open.
    fn close(&mut self, id: SessionId) {
        let Some(state) = self.sessions.get(&id) else { return };
        let was_to_end = self.ends.remove(&(state.end_ms(), id));
        assert!(was_to_end, "{id:?} is missing from the expiry index");
        let was_used = self.last_uses.remove(&(state.used, id));
        assert!(was_used, "{id:?} is missing from the LRU index");
        for (sequence, response) in &state.responses {
            self.sizes.remove(id, *sequence, response);
        }
        self.sessions.remove_mut(&id);
    }

    /// Marks a session as used at `index`, and acknowledges its responses below `first_outstanding`.
    fn touch(
        &mut self,
        id: SessionId,
        index: LogIndex,
        first_outstanding: u64,
    ) -> Result<&SessionState, SessionRejection> {
        let state = self.sessions.get_mut(&id).ok_or(SessionRejection::Expired)?;
        self.last_uses.remove(&(state.used, id));
        state.used = index;
        self.last_uses.insert((index, id));
        state.acknowledge(id, first_outstanding, &mut self.sizes);
        // Many commands arrive within the same millisecond, so most do not change the expiry time.
        if state.used_ms != self.time.now_ms {
            self.ends.remove(&(state.end_ms(), id));
            state.used_ms = self.time.now_ms;
            self.ends.insert((state.end_ms(), id));
        }
        Ok(state)
    }

    /// Stores a command's response, or discards it if `response` is `None`. Returns whether the command had
    /// no record yet.
    fn store(&mut self, id: SessionId, sequence: u64, response: Option<Reply>) -> bool {
        let Some(state) = self.sessions.get_mut(&id) else { return true };
        let entry = state.responses.entry(sequence);
        let is_new = matches!(entry, Entry::Vacant(_));
        let entry = entry.and_modify(|old| self.sizes.remove(id, sequence, old));
        self.sizes.add(id, sequence, &response);
        entry.insert_entry(response);
        is_new
    }

    /// Replaces the response that was just stored for `command`.
    pub(crate) fn replace_response(&mut self, command: &SessionCommand, response: Reply) {
        if let SessionCommand::Apply { session, sequence, .. } = command {
            self.store(*session, *sequence, Some(response));
        }
        self.evict();
    }
}

/// Returns the size of a response if it is too large to be covered by its record.
fn large_bytes(response: &Option<Reply>) -> Option<u64> {
    response.as_ref().map(Reply::size).filter(|size| *size > SMALL_RESPONSE_BYTES).map(|size| size as u64)
}

impl SessionState {
    /// Returns the reply to a command that was applied before, or `None` if it must be applied now.
    fn stored(&self, sequence: u64, is_ordered: bool) -> Result<Option<Reply>, SessionRejection> {
        // Usually, the command directly follows the last one, and no search is needed.
        let follows_last =
            self.responses.keys().next_back().is_some_and(|last| sequence.checked_sub(1) == Some(*last));
        match if follows_last { None } else { self.responses.get(&sequence) } {
            // Responses below `first_outstanding` were discarded, so their commands would otherwise look new.
            _ if sequence < self.first_outstanding => Err(SessionRejection::Acknowledged),
            Some(response) => response.clone().map(Some).ok_or(SessionRejection::ResponseDiscarded),
            None if sequence - self.first_outstanding >= self.window => Err(SessionRejection::WindowFull),
            None if is_ordered && !follows_last && !self.is_next(sequence) => {
                Err(SessionRejection::OutOfOrder)
            }
            None => Ok(None),
        }
    }

    /// Returns whether no earlier command can be applied anymore. This depends only on records, so it is the same
    /// on all replicas.
    fn is_next(&self, sequence: u64) -> bool {
        sequence == self.first_outstanding || self.responses.contains_key(&(sequence - 1))
    }

    /// Returns the log time after which the session expires.
    pub(super) fn end_ms(&self) -> u64 {
        self.used_ms.saturating_add(self.timeout_ms)
    }

    /// Discards the responses below `first_outstanding`. Commands may arrive out of order, so the number only
    /// ever moves forward.
    fn acknowledge(&mut self, id: SessionId, first_outstanding: u64, sizes: &mut ResponseSizes) {
        if first_outstanding > self.first_outstanding {
            self.first_outstanding = first_outstanding;
            while let Some(first) = self.responses.first_entry()
                && *first.key() < first_outstanding
            {
                let (sequence, response) = first.remove_entry();
                sizes.remove(id, sequence, &response);
            }
        }
    }
}

impl ResponseSizes {
    const fn bytes(&self) -> u64 {
        self.record_bytes + self.large_bytes
    }

    fn add(&mut self, id: SessionId, sequence: u64, response: &Option<Reply>) {
        self.record_bytes += RECORD_BYTES;
        if let Some(bytes) = large_bytes(response) {
            self.large.insert((Reverse(bytes), id, sequence));
            self.large_bytes += bytes;
        }
    }

    fn remove(&mut self, id: SessionId, sequence: u64, response: &Option<Reply>) {
        self.record_bytes -= RECORD_BYTES;
        if let Some(bytes) = large_bytes(response) {
            let was_counted = self.large.remove(&(Reverse(bytes), id, sequence));
            assert!(was_counted, "{id:?}: the response to command {sequence} was not counted");
            self.large_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_during_snapshot_copies_only_its_session() {
        let mut table = SessionTable::new();
        let ids: Vec<_> =
            (1..=100).map(|index| table.open(LogIndex(index), index, SessionOptions::default())).collect();
        let begun = table.contents().sessions;
        table.touch(ids[50], LogIndex(101), 0).unwrap();
        let is_copied =
            |id: &&SessionId| !std::ptr::eq(&raw const begun[*id], &raw const table.sessions[*id]);
        assert_eq!(ids.iter().filter(is_copied).count(), 1);
    }
}
