//! The changes of the table of sessions, for a state machine that commits often.
//!
//! The table may have many megabytes, so a commit does not store all of it. It stores the commands since the previous
//! commit without their payloads, and their responses. After a restart, these commands are applied to the last
//! [complete table](snapshot) again, by the same code as the first time.
//!
//! | bytes | what |
//! |---|---|
//! | `0x06` | the format |
//! | number | how many commands follow |
//! | each command | its index, its length, the [command](SessionCommand) without its payload, 1 if it has a response and otherwise 0, length of the response, the response |
//! | the rest | the metadata of the node |

use std::io::{self, Read, Write as _};

use bytes::Bytes;

use crate::{
    consensus::{LogIndex, SnapshotWriter},
    sessions::{
        SessionCommand, Sessions, StoredResponse,
        format::{FormatError, read_number, read_run, write_number, write_run},
        snapshot,
        table::{Limits, Table},
    },
    state_machine::{ApplyError, RestoreError, StateError, StateMachine, response_of},
};

const FORMAT: u8 = 0x06;

/// The commands since the last commit.
pub(super) struct Journal<R> {
    commands: Vec<Applied<R>>,
    /// The metadata that the node has passed to the last commit.
    pub(super) outer: Vec<u8>,
}

struct Applied<R> {
    index: LogIndex,
    /// The encoded command without its payload.
    head: Bytes,
    response: Option<R>,
}

impl<R: StoredResponse> Journal<R> {
    /// Returns the empty journal after a commit with these metadata.
    pub(super) fn after(outer: &[u8]) -> Self {
        Self { commands: Vec::new(), outer: outer.to_vec() }
    }

    /// Adds an encoded command, whose last `payload_bytes` are for the inner state machine.
    pub(super) fn push(
        &mut self,
        index: LogIndex,
        command: &Bytes,
        payload_bytes: usize,
        response: Option<R>,
    ) {
        self.commands.push(Applied { index, head: command.slice(..command.len() - payload_bytes), response });
    }

    /// Replaces the response to the last command, and returns that command. `None` if it has no response.
    pub(super) fn replace_response(&mut self, response: R) -> Option<SessionCommand> {
        let last = self.commands.last_mut()?;
        *last.response.as_mut()? = response;
        SessionCommand::decode(&last.head).ok()
    }

    pub(super) fn write(&self, output: &mut Vec<u8>) -> io::Result<()> {
        output.write_all(&[FORMAT])?;
        write_number(output, self.commands.len() as u64)?;
        let mut buffer = Vec::new();
        for Applied { index, head, response } in &self.commands {
            write_number(output, index.0)?;
            write_run(output, head)?;
            snapshot::write_response(response.as_ref(), &mut buffer, output)?;
        }
        Ok(())
    }
}

/// Returns the table after the commits with these metadata, and the rest of each of them.
pub(super) fn replay<R: StoredResponse>(
    records: &[Vec<u8>],
    limits: Limits,
) -> Result<(Table<R>, Vec<Vec<u8>>), RestoreError> {
    let (mut sessions, mut outer) = (Sessions::new(Recorded(None)), Vec::new());
    sessions.table.limits = limits;
    for record in records {
        let mut input = &record[..];
        if let Some(changes) = input.strip_prefix(&[FORMAT]) {
            input = changes;
            for _ in 0..read_number(&mut input)? {
                replay_command(&mut sessions, &mut input)?;
            }
        } else {
            sessions.replace_table(snapshot::read(&mut input)?);
        }
        outer.push(input.to_vec());
    }
    Ok((sessions.table, outer))
}

fn replay_command<R: StoredResponse>(
    sessions: &mut Sessions<Recorded<R>>,
    input: &mut dyn Read,
) -> Result<(), RestoreError> {
    let (index, head) = (LogIndex(read_number(input)?), read_run(input)?);
    sessions.state_machine = Recorded(snapshot::read_response(input)?);
    sessions.try_apply(index, &head).map(drop).map_err(|_| RestoreError::new(FormatError::Contradiction))
}

/// Stands in for the inner state machine, which contains the command already. It returns the recorded response.
struct Recorded<R>(Option<R>);

impl<R: StoredResponse> StateMachine for Recorded<R> {
    type Response = R;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> R {
        response_of(self.try_apply(index, command))
    }

    fn try_apply(&mut self, _index: LogIndex, _command: &Bytes) -> Result<R, ApplyError> {
        self.0.take().ok_or_else(|| StateError::new(FormatError::Contradiction).into())
    }

    fn query(&self, (): ()) {}

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{server::format_tests::files, sessions::SessionOptions};

    #[test]
    fn changes_of_every_version_can_be_replayed() {
        let open = SessionCommand::Open { nonce: 9, options: SessionOptions::default() };
        let (mut journal, mut bytes) = (Journal::<Bytes>::after(&[]), Vec::new());
        journal.push(LogIndex(5), &open.encode(), 0, None);
        journal.write(&mut bytes).unwrap();
        files::expect_today("session-changes-6", &[("open", bytes.clone())]);
        assert_eq!(replay::<Bytes>(&[bytes], Table::<Bytes>::new().limits).unwrap().0.usage().sessions, 1);
    }
}
