//! A simple reference model of sessions that remembers every command and uses linear search.

use std::{cmp::Reverse, collections::BTreeMap};

use super::super::{
    Reply, SessionCommand, SessionId, SessionRejection, SessionResponse,
    command::milliseconds,
    table::{Limits, RECORD_BYTES, SMALL_RESPONSE_BYTES},
};
use crate::consensus::LogIndex;

/// Limits small enough for a few clients to reach.
pub(super) const LIMITS: Limits = Limits { sessions: 3, response_bytes: 5 * RECORD_BYTES };

/// Returns the response to the `count`th applied command. Some responses are small, and most are large.
pub(super) fn response_to(count: u64) -> Reply {
    Reply::User(format!("{count:width$}", width = usize::try_from(count * 37 % 300).unwrap()).into())
}

#[derive(Default)]
pub(super) struct Model {
    index: u64,
    now_ms: u64,
    applied: u64,
    open: BTreeMap<SessionId, Open>,
    /// The first response to each command, or `None` if it was discarded.
    first: BTreeMap<(SessionId, u64), Option<Reply>>,
    /// The sessions that were evicted, each with the limit that was exceeded.
    evicted: BTreeMap<SessionId, Eviction>,
    /// The evictions that were followed by a retry of an already applied command.
    pub(super) tested: Vec<Eviction>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Eviction {
    TooManySessions,
    TooManyRecords,
    LargeResponse,
}

struct Open {
    timeout_ms: u64,
    window: u64,
    heard_ms: u64,
    heard_index: u64,
    acknowledged: u64,
}

impl Model {
    /// Returns the expected response to the next entry, which the leader appended at `now_ms`.
    pub(super) fn response(&mut self, command: &SessionCommand, now_ms: u64) -> SessionResponse {
        self.index += 1;
        self.now_ms = now_ms;
        self.open.retain(|_, open| now_ms - open.heard_ms <= open.timeout_ms);
        let response = match command {
            SessionCommand::Plain(_) => SessionResponse::Applied(self.count()),
            SessionCommand::Open { nonce, options } => {
                self.open.retain(|id, open| id.nonce != *nonce || open.heard_index != id.index.0);
                let (timeout_ms, window) = (milliseconds(options.timeout), options.window);
                let open = Open {
                    timeout_ms,
                    window,
                    heard_ms: self.now_ms,
                    heard_index: self.index,
                    acknowledged: 0,
                };
                let id = SessionId { index: LogIndex(self.index), nonce: *nonce };
                self.open.insert(id, open);
                SessionResponse::Opened(id)
            }
            SessionCommand::Apply { session, sequence, first_outstanding, is_ordered, .. } => self
                .apply(*session, *sequence, *first_outstanding, *is_ordered)
                .map_or_else(SessionResponse::Rejected, SessionResponse::Applied),
            SessionCommand::Close(session) => {
                self.open.remove(session);
                SessionResponse::Closed
            }
            SessionCommand::AdvanceTime => SessionResponse::Done,
        };
        self.evict();
        response
    }

    fn evict(&mut self) {
        while self.open.len() > LIMITS.sessions {
            self.end_least_recently_used(Eviction::TooManySessions);
        }
        while self.record_bytes() > LIMITS.response_bytes {
            self.end_least_recently_used(Eviction::TooManyRecords);
        }
        let large = self.unacknowledged().filter(|(_, size)| *size > SMALL_RESPONSE_BYTES);
        let mut large: Vec<_> = large.map(|(command, size)| (Reverse(size as u64), command)).collect();
        large.sort_unstable();
        while self.record_bytes() + large.iter().map(|(size, _)| size.0).sum::<u64>() > LIMITS.response_bytes
        {
            self.first.insert(large.remove(0).1, None);
        }
    }

    fn end_least_recently_used(&mut self, reason: Eviction) {
        let session = *self.open.iter().min_by_key(|(_, open)| open.heard_index).unwrap().0;
        self.open.remove(&session);
        self.evicted.insert(session, reason);
    }

    fn record_bytes(&self) -> u64 {
        self.unacknowledged().count() as u64 * RECORD_BYTES
    }

    /// Returns the commands that replicas must remember, with the sizes of their responses.
    fn unacknowledged(&self) -> impl Iterator<Item = ((SessionId, u64), usize)> {
        let sizes =
            self.first.iter().map(|(command, response)| (*command, response.as_ref().map_or(0, Reply::size)));
        sizes.filter(|((session, sequence), _)| {
            self.open.get(session).is_some_and(|open| *sequence >= open.acknowledged)
        })
    }

    fn apply(
        &mut self,
        session: SessionId,
        sequence: u64,
        first_outstanding: u64,
        is_ordered: bool,
    ) -> Result<Reply, SessionRejection> {
        if self.first.contains_key(&(session, sequence)) {
            self.tested.extend(self.evicted.get(&session));
        }
        let open = self.hear_of(session).ok_or(SessionRejection::Expired)?;
        open.acknowledged = open.acknowledged.max(first_outstanding);
        let (acknowledged, window) = (open.acknowledged, open.window);
        if sequence < acknowledged {
            return Err(SessionRejection::Acknowledged);
        }
        if let Some(response) = self.first.get(&(session, sequence)) {
            self.tested.extend(response.is_none().then_some(Eviction::LargeResponse));
            return response.clone().ok_or(SessionRejection::ResponseDiscarded);
        }
        if sequence >= acknowledged + window {
            return Err(SessionRejection::WindowFull);
        }
        if is_ordered && sequence > acknowledged && !self.first.contains_key(&(session, sequence - 1)) {
            return Err(SessionRejection::OutOfOrder);
        }
        let response = self.count();
        self.first.insert((session, sequence), Some(response.clone()));
        Ok(response)
    }

    fn hear_of(&mut self, session: SessionId) -> Option<&mut Open> {
        let open = self.open.get_mut(&session)?;
        (open.heard_ms, open.heard_index) = (self.now_ms, self.index);
        Some(open)
    }

    fn count(&mut self) -> Reply {
        self.applied += 1;
        response_to(self.applied)
    }
}
