//! The state machine that applies each command of a session once.

mod journal;

use std::{
    io::{BufReader, BufWriter, Read, Write},
    time::Duration,
};

use bytes::Bytes;

use self::journal::Journal;
use super::{
    command::{self, SessionCommand},
    format::FormatError,
    response::{SessionRefusal, SessionResponse, StoredResponse},
    snapshot,
    table::{CommandId, Decision, Limits, Table},
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    state_machine::{
        ApplyError, Commit, RestoreError, SessionUsage, StateError, StateMachine, Timestamp, UnknownCommand,
        response_of,
    },
};

/// Adds sessions to a state machine (thesis, §6.3).
///
/// Its commands are [`SessionCommand`]s. Queries are passed to the inner state machine.
pub struct Sessions<S: StateMachine<Response: StoredResponse>> {
    state_machine: S,
    pub(super) table: Table<S::Response>,
    /// The changes of the table since the last commit. `None` if the state machine is not durable by itself, and
    /// between a restore and the next commit.
    journal: Option<Box<Journal<S::Response>>>,
}

impl<S: StateMachine<Response: StoredResponse>> Sessions<S> {
    /// Adds sessions to `state_machine`. At first, no session is open.
    ///
    /// The state machine must begin empty, so that the node restores it from its snapshot, because the sessions are
    /// stored only there. If the state machine [is durable](StateMachine::is_durable) by itself, the sessions are
    /// stored in the metadata of its commits.
    #[must_use]
    pub fn new(state_machine: S) -> Self {
        Self { state_machine, table: Table::new(), journal: None }
    }

    /// Lowers the limits for a test. All replicas must have the same ones.
    pub(crate) const fn set_limits(&mut self, (sessions, response_bytes): (usize, u64)) {
        self.table.limits = Limits { sessions, response_bytes };
    }

    fn replace_table(&mut self, mut table: Table<S::Response>) {
        table.limits = self.table.limits;
        (self.table, self.journal) = (table, None);
    }

    /// Returns the inner state machine.
    #[must_use]
    pub fn state_machine(&self) -> &S {
        &self.state_machine
    }

    pub(crate) fn state_machine_mut(&mut self) -> &mut S {
        &mut self.state_machine
    }

    /// Forgets all sessions, and the time. Returns the inner state machine, which the caller must reset too.
    pub(crate) fn reset(&mut self) -> &mut S {
        self.replace_table(Table::new());
        &mut self.state_machine
    }

    fn apply_command(
        &mut self,
        index: LogIndex,
        command: SessionCommand,
        timestamp: Timestamp,
    ) -> Result<SessionResponse<S::Response>, ApplyError> {
        let passed_ms = self.table.advance_time(timestamp);
        if passed_ms > 0 {
            self.state_machine.advance_time(Duration::from_millis(passed_ms))?;
            if self.state_machine.needs_commit() && command.payload().is_some() {
                self.commit_time(index, timestamp)?;
            }
        }
        Ok(match command {
            SessionCommand::Plain(command) => {
                SessionResponse::Applied(self.state_machine.try_apply(index, &command)?)
            }
            SessionCommand::Open { nonce, options } => {
                SessionResponse::Opened(self.table.open(index, nonce, options))
            }
            SessionCommand::Apply { session, sequence, first_outstanding, command } => {
                let id = CommandId { session, sequence, first_outstanding };
                self.apply_once(index, id, &command)?
            }
            SessionCommand::KeepAlive(session) => match self.table.keep_alive(session, index) {
                Ok(()) => SessionResponse::KeptAlive,
                Err(refusal) => SessionResponse::Refused(refusal),
            },
            SessionCommand::Close(session) => {
                // Closing a session that has ended already also counts as success.
                let _was_open = self.table.close(session);
                SessionResponse::Closed
            }
            SessionCommand::PassTime => SessionResponse::Done,
        })
    }

    /// Commits the time that has passed before the command at `index`, because the database may roll that command back.
    /// If the process ends now, the command is applied again, and finds that no more time has passed.
    fn commit_time(&mut self, index: LogIndex, timestamp: Timestamp) -> Result<(), StateError> {
        let mut outer = Vec::new();
        if let Some(journal) = &mut self.journal {
            journal.push(index, &command::stamp(SessionCommand::PassTime.encode(), timestamp), 0, None);
            outer.clone_from(&journal.outer);
        }
        self.commit(&outer)?.require_done()
    }

    /// Returns a writer for the table, followed by the output of `write_state_machine`.
    fn after_table(&self, write_state_machine: SnapshotWriter) -> SnapshotWriter {
        let contents = self.table.contents();
        Box::new(move |output| {
            let mut buffered = BufWriter::new(&mut *output);
            snapshot::write(&contents, &mut buffered)?;
            buffered.flush()?;
            drop(buffered);
            write_state_machine(output)
        })
    }

    /// Applies a command if it has come for the first time, and stores the response.
    fn apply_once(
        &mut self,
        index: LogIndex,
        id: CommandId,
        command: &Bytes,
    ) -> Result<SessionResponse<S::Response>, ApplyError> {
        Ok(match self.table.decide(index, id) {
            Decision::Apply => {
                let response = self.state_machine.try_apply(index, command)?;
                self.table.keep(id, response.clone());
                SessionResponse::Applied(response)
            }
            Decision::Duplicate(response) => SessionResponse::Applied(response),
            Decision::Refuse(refusal) => SessionResponse::Refused(refusal),
        })
    }
}

impl<S: StateMachine<Response: StoredResponse>> StateMachine for Sessions<S> {
    type Response = SessionResponse<S::Response>;
    type Query = S::Query;
    type Answer = S::Answer;

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        match SessionCommand::decode(command) {
            Ok(command) => command.payload().map_or(Ok(()), S::check),
            Err(error @ FormatError::UnknownFormat(_)) => Err(UnknownCommand::new(error)),
            // Damaged bytes are accepted here, and answered with `NotUnderstood`.
            Err(FormatError::Damaged | FormatError::Contradiction) => Ok(()),
        }
    }

    fn try_apply(&mut self, index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        match SessionCommand::decode_with_timestamp(command) {
            Ok((decoded, timestamp)) => {
                let payload_bytes = decoded.payload().map_or(0, Bytes::len);
                let response = self.apply_command(index, decoded, timestamp)?;
                if let Some(journal) = &mut self.journal {
                    let applied =
                        if let SessionResponse::Applied(it) = &response { Some(it.clone()) } else { None };
                    journal.push(index, command, payload_bytes, applied);
                }
                Ok(response)
            }
            // Nodes with a newer version apply the command. If this node ignored it and continued, its state would
            // differ from theirs.
            Err(error @ FormatError::UnknownFormat(_)) => Err(UnknownCommand::new(error).into()),
            Err(FormatError::Damaged | FormatError::Contradiction) => {
                Ok(SessionResponse::Refused(SessionRefusal::NotUnderstood))
            }
        }
    }

    fn time_command() -> Option<Bytes> {
        Some(SessionCommand::PassTime.encode())
    }

    fn stamp(command: Bytes, timestamp: Timestamp) -> Bytes {
        command::stamp(command, timestamp)
    }

    fn session_usage(&self) -> Option<SessionUsage> {
        Some(self.table.usage())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state_machine.next_deadline()
    }

    fn end_batch(&mut self) {
        self.state_machine.end_batch();
    }

    fn query(&self, query: S::Query) -> S::Answer {
        self.state_machine.query(query)
    }

    fn epoch(&self) -> u64 {
        self.state_machine.epoch()
    }

    fn is_durable(&self) -> bool {
        self.state_machine.is_durable()
    }

    fn needs_commit(&self) -> bool {
        self.state_machine.needs_commit()
    }

    fn replaces_metadata(&self) -> bool {
        self.state_machine.replaces_metadata()
    }

    /// Commits the inner state machine. Its metadata are the table or its latest changes, followed by `metadata`.
    fn commit(&mut self, metadata: &[u8]) -> Result<Commit<Self::Response>, StateError> {
        let mut record = Vec::new();
        match self.journal.as_ref().filter(|_| !self.state_machine.replaces_metadata()) {
            Some(journal) => journal.write(&mut record),
            None => snapshot::write(&self.table.contents(), &mut record),
        }
        .map_err(StateError::new)?;
        record.extend_from_slice(metadata);
        let commit = self.state_machine.commit(&record)?;
        match &commit {
            Commit::Done => self.journal = Some(Box::new(Journal::after(metadata))),
            Commit::Rejected(response) => {
                let command =
                    self.journal.as_mut().and_then(|journal| journal.replace_response(response.clone()));
                let command = command.ok_or_else(StateError::unexpected_rejection)?;
                self.table.replace_response(&command, response.clone());
            }
        }
        Ok(commit.map(SessionResponse::Applied))
    }

    fn sync(&mut self) -> Result<(), StateError> {
        self.state_machine.sync()
    }

    fn recover(&mut self) -> Result<Vec<Vec<u8>>, StateError> {
        let records = self.state_machine.recover()?;
        let (table, outer) = journal::replay(&records, self.table.limits).map_err(StateError::new)?;
        self.table = table;
        self.journal = Some(Box::new(Journal::after(outer.last().map_or(&[], Vec::as_slice))));
        Ok(outer)
    }

    fn checkpoint_marker(&self) -> SnapshotWriter {
        self.after_table(self.state_machine.checkpoint_marker())
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.after_table(self.state_machine.snapshot())
    }

    fn export(&self) -> SnapshotWriter {
        self.after_table(self.state_machine.export())
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        let mut buffered = BufReader::new(snapshot);
        let table = snapshot::read(&mut buffered)?;
        self.state_machine.restore(&mut buffered)?;
        self.replace_table(table);
        Ok(())
    }
}

impl<S: StateMachine<Response: StoredResponse> + Default> Default for Sessions<S> {
    fn default() -> Self {
        Self::new(S::default())
    }
}
