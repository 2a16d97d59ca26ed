//! Keeps commands out of the log that would be [out of order](crate::sessions#order).
//!
//! When a batch is rejected as unsupported, its client has already sent up to a window of later commands. The replica
//! remembers this **gap**, and answers those commands without proposing them. That answer is always safe, because it
//! only makes the client send them again.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    env::sync::Mutex,
    sessions::{SessionCommand, SessionId},
};

/// The maximum number of gaps. A client that has given up leaves its gap behind.
const GAPS_MAX: usize = 1_024;

/// The first sequence number of each session that was rejected, and has not been retried or given up.
#[derive(Default)]
pub(crate) struct Gaps(Mutex<BTreeMap<SessionId, u64>>);

/// The position of an ordered command.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    session: SessionId,
    sequence: u64,
    first_outstanding: u64,
}

impl Position {
    /// Returns the position of the first command, if that is ordered.
    pub(crate) fn of(commands: &[Bytes]) -> Option<Self> {
        let Ok(SessionCommand::Apply { session, sequence, first_outstanding, is_ordered: true, .. }) =
            SessionCommand::decode(commands.first()?)
        else {
            return None;
        };
        Some(Self { session, sequence, first_outstanding })
    }
}

impl Gaps {
    /// Records that the batch that starts at `position` was rejected.
    pub(crate) fn on_rejected(&self, position: Position) {
        let mut gaps = self.0.lock();
        if gaps.len() >= GAPS_MAX {
            gaps.pop_first();
        }
        gaps.entry(position.session).or_insert(position.sequence);
    }

    /// Returns whether the batch that starts at `position` is behind a gap. Any other batch ends its session's gap.
    pub(crate) fn on_batch(&self, position: Position) -> bool {
        let mut gaps = self.0.lock();
        let Some(gap) = gaps.get(&position.session) else { return false };
        let is_behind = (position.first_outstanding..position.sequence).contains(gap);
        if !is_behind {
            gaps.remove(&position.session);
        }
        is_behind
    }
}
