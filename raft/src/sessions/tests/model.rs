//! A simple model of sessions. It never forgets anything, and searches through all its data. It has too few sessions
//! to exhaust their part of the budget.

use std::collections::BTreeMap;

use super::super::{SessionCommand, SessionId, SessionRefusal, SessionResponse, command::milliseconds};
use crate::consensus::LogIndex;

#[derive(Default)]
pub(super) struct Model {
    index: u64,
    now_ms: u64,
    applied: u64,
    open: BTreeMap<SessionId, Open>,
    /// The first response to each command.
    first: BTreeMap<(SessionId, u64), u64>,
}

struct Open {
    timeout_ms: u64,
    window: u64,
    heard_ms: u64,
    acknowledged: u64,
}

impl Model {
    /// Returns what a replica must answer to its next entry, which the leader has added at `now_ms`.
    pub(super) fn response(&mut self, command: &SessionCommand, now_ms: u64) -> SessionResponse<u64> {
        self.index += 1;
        self.now_ms = now_ms;
        self.open.retain(|_, open| now_ms - open.heard_ms <= open.timeout_ms);
        match command {
            SessionCommand::Plain(_) => SessionResponse::Applied(self.count()),
            SessionCommand::Open { nonce, options, .. } => {
                let (timeout_ms, window) = (milliseconds(options.timeout), options.window);
                let open = Open { timeout_ms, window, heard_ms: self.now_ms, acknowledged: 0 };
                let id = SessionId { index: LogIndex(self.index), nonce: *nonce };
                self.open.insert(id, open);
                SessionResponse::Opened(id)
            }
            SessionCommand::Apply { session, sequence, first_outstanding, .. } => self
                .apply(*session, *sequence, *first_outstanding)
                .map_or_else(SessionResponse::Refused, SessionResponse::Applied),
            SessionCommand::KeepAlive(session) => match self.hear_of(*session) {
                Some(_) => SessionResponse::KeptAlive,
                None => SessionResponse::Refused(SessionRefusal::Expired),
            },
            SessionCommand::Close(session) => {
                self.open.remove(session);
                SessionResponse::Closed
            }
            SessionCommand::SetBudget(_) | SessionCommand::PassTime => SessionResponse::Done,
        }
    }

    fn apply(
        &mut self,
        session: SessionId,
        sequence: u64,
        first_outstanding: u64,
    ) -> Result<u64, SessionRefusal> {
        let open = self.hear_of(session).ok_or(SessionRefusal::Expired)?;
        open.acknowledged = open.acknowledged.max(first_outstanding);
        let (acknowledged, window) = (open.acknowledged, open.window);
        if sequence < acknowledged {
            return Err(SessionRefusal::Acknowledged);
        }
        if let Some(response) = self.first.get(&(session, sequence)) {
            return Ok(*response);
        }
        if sequence >= acknowledged + window {
            return Err(SessionRefusal::WindowFull);
        }
        let response = self.count();
        self.first.insert((session, sequence), response);
        Ok(response)
    }

    fn hear_of(&mut self, session: SessionId) -> Option<&mut Open> {
        let open = self.open.get_mut(&session)?;
        open.heard_ms = self.now_ms;
        Some(open)
    }

    fn count(&mut self) -> u64 {
        self.applied += 1;
        self.applied
    }
}
