//! The snapshot of a state machine with sessions: the table of sessions, followed by the inner state machine's snapshot.
//!
//! | bytes | what |
//! |---|---|
//! | `0x05` | the format |
//! | number | the log's time, in milliseconds |
//! | two numbers | the latest timestamp: its term, and its milliseconds |
//! | number | how many sessions follow |
//! | each session | index and nonce of its id, timeout in ms, window, time of the last command in ms, index of the last entry, first outstanding sequence number, how many responses follow |
//! | each response | sequence number, the stored response |
//! | the rest | the state machine's snapshot |
//!
//! A stored response is the byte 1, its length and its bytes. It is the byte 0 if the response was discarded.
//!
//! Numbers have a variable length, with seven bits in each byte. Sessions are in the order of their ids, and responses
//! in the order of their sequence numbers.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
};

use bytes::Bytes;

use super::{
    command::SessionId,
    format::{FormatError, read_byte, read_number, read_run, write_number, write_run},
    response::StoredResponse,
    table::{Contents, LogTime, OpenSessions, SessionState, Stored, Table},
};
use crate::{
    consensus::{LogIndex, Term},
    state_machine::{RestoreError, Timestamp},
};

const FORMAT: u8 = 0x05;

/// Writes the contents of the table. The inner state machine's snapshot follows.
pub(super) fn write<R: StoredResponse>(contents: &Contents<R>, output: &mut dyn Write) -> io::Result<()> {
    let Contents { time, sessions } = contents;
    output.write_all(&[FORMAT])?;
    write_number(output, time.now_ms)?;
    write_number(output, time.last.term.0)?;
    write_number(output, time.last.elapsed_ms)?;
    write_number(output, sessions.size() as u64)?;
    sessions.iter().try_for_each(|(id, state)| write_session(*id, state, output))
}

/// Writes an empty table.
pub(crate) fn write_none(output: &mut dyn Write) -> io::Result<()> {
    write(&Table::<Bytes>::new().contents(), output)
}

fn write_session<R: StoredResponse>(
    id: SessionId,
    state: &SessionState<R>,
    output: &mut dyn Write,
) -> io::Result<()> {
    let SessionState { timeout_ms, window, used_ms, used, first_outstanding, responses } = state;
    let count = responses.len() as u64;
    for number in [id.index.0, id.nonce, *timeout_ms, *window, *used_ms, used.0, *first_outstanding, count] {
        write_number(output, number)?;
    }
    let mut bytes = Vec::new();
    for (sequence, response) in responses {
        write_number(output, *sequence)?;
        write_response(response.response.as_ref(), &mut bytes, output)?;
    }
    Ok(())
}

/// Writes a response with its length, or that there is none. `bytes` is a buffer that is reused for each response.
pub(super) fn write_response<R: StoredResponse>(
    response: Option<&R>,
    bytes: &mut Vec<u8>,
    output: &mut dyn Write,
) -> io::Result<()> {
    output.write_all(&[response.is_some().into()])?;
    let Some(response) = response else { return Ok(()) };
    bytes.clear();
    response.encode(bytes);
    write_run(output, bytes)
}

pub(super) fn read_response<R: StoredResponse>(input: &mut dyn Read) -> Result<Option<R>, RestoreError> {
    if read_byte(input)? == 0 { Ok(None) } else { R::decode(read_run(input)?).map(Some) }
}

/// Reads the table at the beginning of a snapshot. The rest of `input` is the inner state machine's snapshot.
pub(super) fn read<R: StoredResponse>(input: &mut dyn Read) -> Result<Table<R>, RestoreError> {
    let format = read_byte(input)?;
    if format != FORMAT {
        return Err(RestoreError::new(FormatError::UnknownFormat(format)));
    }
    let now_ms = read_number(input)?;
    let last = Timestamp { term: Term(read_number(input)?), elapsed_ms: read_number(input)? };
    let sessions = read_sessions(now_ms, input)?;
    Ok(Table::of(Contents { time: LogTime { now_ms, last }, sessions }))
}

/// Skips the table at the beginning of a snapshot, with responses of any type. The rest of `input` is the inner state
/// machine's snapshot.
pub(crate) fn skip(input: &mut dyn Read) -> Result<(), RestoreError> {
    read::<Bytes>(input).map(drop)
}

fn read_sessions<R: StoredResponse>(
    now_ms: u64,
    input: &mut dyn Read,
) -> Result<OpenSessions<R>, RestoreError> {
    let mut sessions = OpenSessions::new_sync();
    for _ in 0..read_number(input)? {
        let (id, state) = read_session(input)?;
        let is_next = sessions.last().is_none_or(|(last, _)| *last < id);
        if !is_next || state.used_ms > now_ms {
            return Err(RestoreError::new(FormatError::Contradiction));
        }
        sessions.insert_mut(id, state);
    }
    Ok(sessions)
}

fn read_session<R: StoredResponse>(
    input: &mut dyn Read,
) -> Result<(SessionId, SessionState<R>), RestoreError> {
    let mut number = || read_number(input);
    let id = SessionId { index: LogIndex(number()?), nonce: number()? };
    let mut state = SessionState {
        timeout_ms: number()?,
        window: number()?,
        used_ms: number()?,
        used: LogIndex(number()?),
        first_outstanding: number()?,
        responses: BTreeMap::new(),
    };
    for _ in 0..number()? {
        let sequence = read_number(input)?;
        let is_next = state.responses.last_key_value().is_none_or(|(last, _)| *last < sequence);
        if !is_next || sequence < state.first_outstanding {
            return Err(RestoreError::new(FormatError::Contradiction));
        }
        state.responses.insert(sequence, Stored::new(read_response(input)?));
    }
    Ok((id, state))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stored(response: &str) -> Stored<String> {
        Stored::new(Some(response.to_owned()))
    }

    fn contents(now_ms: u64) -> Contents<String> {
        let state = |index: u64| SessionState {
            timeout_ms: 1_000 + index,
            window: 16,
            used_ms: 70_000,
            used: LogIndex(index + 5),
            first_outstanding: 3,
            responses: [(3, stored("three")), (4, Stored::new(None)), (9, stored(""))].into_iter().collect(),
        };
        let id = |index| SessionId { index: LogIndex(index), nonce: u64::MAX };
        let sessions = [3, 200, 70_000].into_iter().map(|index| (id(index), state(index)));
        Contents {
            time: LogTime { now_ms, last: Timestamp { term: Term(300), elapsed_ms: 1_000 } },
            sessions: sessions.collect(),
        }
    }

    fn bytes<R: StoredResponse>(contents: &Contents<R>) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(contents, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn every_part_has_the_bytes_that_are_documented() {
        let responses = [(3, stored("r"))].into_iter().collect();
        let state = SessionState {
            timeout_ms: 1,
            window: 1,
            used_ms: 5,
            used: LogIndex(6),
            first_outstanding: 3,
            responses,
        };
        let contents = Contents {
            time: LogTime { now_ms: 5, last: Timestamp { term: Term(1), elapsed_ms: 2 } },
            sessions: [(SessionId { index: LogIndex(4), nonce: 8 }, state)].into_iter().collect(),
        };
        let (time, sessions) = ([5, 1, 2], [1, 4, 8, 1, 1, 5, 6, 3, 1, 3, 1, 1, b'r']);
        assert_eq!(bytes(&contents), [&[0x05][..], &time, &sessions].concat());
    }

    #[test]
    fn the_table_comes_back_as_it_was_and_what_follows_is_left() {
        let bytes = [bytes(&contents(70_001)), b"inner".to_vec()].concat();
        let mut input = &bytes[..];
        let table = read::<String>(&mut input).unwrap();
        assert_eq!(table.contents(), contents(70_001));
        assert_eq!(input, b"inner");
    }

    #[test]
    fn a_snapshot_that_was_cut_is_an_error_wherever_it_was_cut() {
        let bytes = bytes(&contents(70_001));
        for length in 0..bytes.len() {
            assert!(read::<String>(&mut &bytes[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn a_snapshot_that_contradicts_itself_is_an_error() {
        let is_contradiction = |bytes: &[u8]| {
            read::<String>(&mut &*bytes).is_err_and(|error| error.to_string().contains("contradicts"))
        };
        assert!(is_contradiction(&bytes(&contents(69_999))), "a session was heard of in the future");
        let (head, session) = ([FORMAT, 5, 0, 0], [1, 0, 0, 1, 0, 1, 0, 0]);
        let twice = [&head[..], &[2], &session, &session].concat();
        assert!(is_contradiction(&twice), "a session is there twice");
        let acknowledged = [&head[..], &[1, 1, 0, 0, 1, 0, 1, 9, 1, 8, 0]].concat();
        assert!(is_contradiction(&acknowledged), "a response is below the first outstanding");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_a_table_or_an_error(tail in prop::collection::vec(any::<u8>(), 0..200)) {
            let arbitrary = [&[FORMAT][..], &tail].concat();
            if let Ok(table) = read::<Bytes>(&mut &arbitrary[..]) {
                let contents = table.contents();
                let again = read::<Bytes>(&mut &bytes(&contents)[..]).unwrap();
                prop_assert_eq!(again.contents(), contents);
            }
        }
    }
}
