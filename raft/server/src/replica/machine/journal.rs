//! Stores the library's part of an on-disk state machine's state in the application's database.
//!
//! Each database commit includes a [`Record`] with the library's data, so that it is persisted atomically
//! with the application's. The session table can be many megabytes, so most records hold only the commands
//! since the previous commit (without payloads) and their replies. After a restart, these are replayed onto
//! the last complete table by the same code that first applied them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::GroupState;
use crate::{
    consensus::{EntryId, LogIndex, Term},
    node::internals::Timestamp,
    sessions::{Reply, SessionCommand, SessionResponse, SessionTable, StoredSessions, SystemState, stamp},
    state::{Commit, DatabaseError},
    util::codec,
};

/// Tracks an on-disk state machine's uncommitted and unsynced changes.
#[derive(Default)]
pub(super) struct Journal {
    /// Commands since the last commit, or `None` if the session table they were applied to has not been
    /// committed.
    commands: Option<Vec<JournalEntry>>,
    pub(super) is_uncommitted: bool,
    /// Whether the uncommitted changes include earlier commands of the batch.
    has_open_batch: bool,
    /// Whether the current command gets a database transaction of its own.
    has_own_commit: bool,
    /// Whether there may have been commits since the last blocking sync.
    pub(super) is_unsynced: bool,
}

/// The index of a command, its bytes without the payload, and its reply.
type JournalEntry = (LogIndex, Bytes, Option<Reply>);

/// The library's data, stored with each database commit.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Record {
    applied: (Term, LogIndex),
    system: SystemState,
    /// The complete session table. If `None`, `commands` holds the changes since the previous record.
    sessions: Option<StoredSessions>,
    commands: Vec<JournalEntry>,
}

impl Journal {
    /// Decides whether the command at `index` gets a transaction of its own. If so, commits the earlier commands and
    /// the entry's timestamp, so that rolling back the command cannot undo them. If the entry is reapplied after a
    /// crash, time does not advance again.
    pub(super) fn begin_command(
        &mut self,
        state: &mut GroupState,
        sessions: &SessionTable,
        index: LogIndex,
        command: &SessionCommand,
        timestamp: Timestamp,
    ) -> Result<(), DatabaseError> {
        let payload = command.payload().map(Bytes::as_ref);
        let has_own_commit = state.user.database().is_some_and(|database| database.needs_own_commit(payload))
            || state.guard.is_retrying_batch();
        if has_own_commit && payload.is_some() && (self.has_open_batch || state.guard.has_called()) {
            self.push((index, stamp(SessionCommand::AdvanceTime.encode(), timestamp), None));
            let _done = self.commit(state, sessions)?;
        }
        self.has_own_commit = has_own_commit;
        Ok(())
    }

    /// Adds the command that was just applied to the next record, and commits it if that is due. `bytes` is its
    /// encoding. If the database rolls the command back, its rejection replaces `response`.
    pub(super) fn end_command(
        &mut self,
        state: &mut GroupState,
        sessions: &mut SessionTable,
        bytes: &Bytes,
        command: &SessionCommand,
        response: &mut SessionResponse,
    ) -> Result<(), DatabaseError> {
        let index = state.applied.index;
        let header = bytes.slice(..bytes.len() - command.payload().map_or(0, Bytes::len));
        let reply = if let SessionResponse::Applied(reply) = response { Some(reply.clone()) } else { None };
        self.has_open_batch = true;
        self.push((index, header, reply));

        // Also commit before a digest, because a digest reads a view, which shows only committed changes.
        if (self.has_own_commit || state.digest.is_due)
            && let Commit::Rejected(reply) = self.commit(state, sessions)?
        {
            sessions.replace_response(command, reply.clone());
            if let Some(commands) = &mut self.commands
                && let Some((_, _, last_reply)) = commands.last_mut()
            {
                *last_reply = Some(reply.clone());
            }
            // Commit only the command's index and its new reply.
            let _done = self.commit(state, sessions)?;
            state.feed.replace_reply(index, &reply);
            *response = SessionResponse::Applied(reply);
        }
        Ok(())
    }

    fn push(&mut self, command: JournalEntry) {
        if let Some(commands) = &mut self.commands {
            commands.push(command);
        }
    }

    /// Commits the database with a new record. Only a command with a transaction of its own can be rejected.
    pub(super) fn commit(
        &mut self,
        state: &mut GroupState,
        sessions: &SessionTable,
    ) -> Result<Commit<Reply>, DatabaseError> {
        let Some(database) = state.user.database() else { return Ok(Commit::Done) };
        let commands = if database.replaces_records() { None } else { self.commands.clone() };
        let record = Record {
            applied: (state.applied.term, state.applied.index),
            system: state.system,
            sessions: commands.is_none().then(|| sessions.contents()),
            commands: commands.unwrap_or_default(),
        };
        let commit = state.guard.commit(|| database.commit(&codec::encode(&record)))?;
        if commit == Commit::Done {
            *self = Self { commands: Some(Vec::new()), is_unsynced: true, ..Self::default() };
        }
        Ok(commit)
    }

    /// Makes the next record hold the complete session table, which a snapshot has replaced.
    pub(super) fn on_restored(&mut self) {
        self.commands = None;
        self.is_uncommitted = true;
    }

    /// Restores the library's state from the records of earlier commits.
    pub(super) fn replay(
        &mut self,
        state: &mut GroupState,
        table: &mut SessionTable,
    ) -> Result<(), DatabaseError> {
        let Some(database) = state.user.database() else { return Ok(()) };
        let records = database.recover()?;
        for record in &records {
            let Record { applied: (term, index), system, sessions, commands } = codec::decode(record)?;
            state.applied = EntryId { term, index };
            state.system = system;
            if let Some(sessions) = sessions {
                table.restore(sessions);
            }
            for (index, head, reply) in commands {
                let (command, timestamp) = SessionCommand::decode_with_timestamp(&head)?;
                table.advance_time(timestamp);
                let _response =
                    table.apply(index, &command, |_| reply.ok_or("a commit record is missing a reply"))?;
            }
        }
        // The previous process may have exited between a commit and its fsync.
        let is_unsynced = !records.is_empty();
        *self = Self { commands: is_unsynced.then(Vec::new), is_unsynced, ..Self::default() };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::format_tests;

    #[test]
    fn records_of_every_version_can_be_read() {
        let head = SessionCommand::Plain(Bytes::new()).encode();
        let record = |sessions, commands| Record {
            applied: (Term(3), LogIndex(300)),
            system: SystemState::new(53, 2),
            sessions,
            commands,
        };
        let commands = vec![(LogIndex(300), head, Some(Reply::User("reply".into())))];
        let records = [record(Some(StoredSessions::default()), Vec::new()), record(None, commands)];
        format_tests::check(&["server-commits-1"], &records);
    }
}
