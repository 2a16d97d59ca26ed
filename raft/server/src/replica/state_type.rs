//! Type-erased operations on the application's state and commands, for use outside the state machine.

use std::{
    any::{Any, TypeId, type_name},
    io::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;

use super::failure::TEXT_BYTES;
use crate::{
    metadata::MetadataCommand,
    node::{UnknownCommand, internals::Checks},
    protocol::{ReadResult, VersionSupport},
    sessions::{FormatError, SessionCommand, SystemCommand},
    state::{self, DatabaseError, Digest, EncodingError, State},
    util::codec,
};

/// Describes a group's state machine type. All groups of one type share a static instance.
pub(super) struct StateType {
    pub(super) id: TypeId,
    pub(super) name: fn() -> &'static str,
    pub(super) is_on_disk: bool,
    /// The latest state machine version that the application supports.
    pub(super) version: u32,
    /// Returns the version that introduced an encoded command, or 1 if the command cannot be decoded.
    pub(super) introduced_in: fn(&[u8]) -> u32,
    /// Answers an encoded query. The last argument is the size limit for [`state::encode_answer`]. Fails if the query
    /// cannot be decoded.
    pub(super) query: fn(&dyn Any, &[u8], usize) -> Result<ReadResult, EncodingError>,
    /// Encodes the whole state, subject to a size limit.
    pub(super) encode: fn(&dyn Any, usize) -> ReadResult,
    /// Returns the digest of a view.
    pub(super) digest: fn(&dyn Any) -> Result<Option<Digest>, DatabaseError>,
    /// Checks that the application recognizes a session command.
    pub(super) checks: Checks,
    /// Formats a session command's application payload as JSON, falling back to hexadecimal.
    pub(super) show: fn(&Bytes) -> String,
}

impl StateType {
    pub(super) const fn of<S: State>() -> &'static Self {
        const { &Self::new::<S>() }
    }

    const fn new<S: State>() -> Self {
        Self {
            id: TypeId::of::<S>(),
            name: type_name::<S>,
            is_on_disk: S::IS_ON_DISK,
            version: S::VERSION,
            introduced_in: |command| {
                state::decode_command(command).map_or(1, |command| S::introduced_in(&command))
            },
            query: query::<S>,
            encode: encode::<S>,
            digest: |view| view.downcast_ref().map_or(Ok(None), S::digest),
            checks: Checks {
                new: |command| check::<S>(command, state::decode_new_command),
                forwarded: |command| check::<S>(command, state::decode_forwarded_command),
            },
            show: show::<S>,
        }
    }

    /// Returns the metadata group's state type, which clients cannot read.
    pub(super) const fn of_metadata() -> &'static Self {
        const {
            let check = |command: &Bytes| {
                let command = SessionCommand::decode(command).map_err(UnknownCommand::new)?;
                command
                    .payload()
                    .map(|it| codec::decode::<MetadataCommand>(it))
                    .transpose()
                    .map(drop)
                    .map_err(UnknownCommand::new)
            };
            &Self { checks: Checks { new: check, forwarded: check }, ..Self::new::<()>() }
        }
    }
}

/// Extracts the application's command from a session command, if there is one.
pub(super) fn user_command(command: &Bytes) -> Option<Bytes> {
    let command = SessionCommand::decode(command).ok()?;
    command.payload().filter(|command| matches!(SystemCommand::decode(command), Ok(None))).cloned()
}

fn query<S: State>(state: &dyn Any, query: &[u8], max_bytes: usize) -> Result<ReadResult, EncodingError> {
    let Some(state) = state.downcast_ref() else { return Ok(ReadResult::UnknownQuery) };
    let answer = S::query(state, state::decode_query(query)?);
    Ok(match answer.map(|answer| state::encode_answer::<S::Answer>(answer, max_bytes)) {
        Ok(Ok(answer)) => ReadResult::Value(answer.into_boxed_slice().into()),
        Ok(Err(error)) => ReadResult::Failed(format!("cannot send the answer: {error}")),
        Err(error) => ReadResult::Failed(format!("the database cannot be read: {error}")),
    })
}

fn encode<S: State>(state: &dyn Any, max_bytes: usize) -> ReadResult {
    match state.downcast_ref().map(|view| S::encode_view(view, max_bytes)) {
        Some(Ok(state)) => ReadResult::Value(state),
        Some(Err(error)) => ReadResult::Failed(error.to_string()),
        None => ReadResult::UnknownQuery,
    }
}

fn check<S: State>(
    command: &Bytes,
    decode: fn(&[u8]) -> Result<S::Command, EncodingError>,
) -> Result<(), UnknownCommand> {
    let command = match SessionCommand::decode(command) {
        Ok(command) => command,
        Err(error @ FormatError::UnknownFormat(_)) => return Err(UnknownCommand::new(error)),
        // Corrupt commands pass this check, and get a `NotUnderstood` response when applied.
        Err(FormatError::Corrupt) => return Ok(()),
    };
    let Some(command) = command.payload() else { return Ok(()) };
    match SystemCommand::decode(command)? {
        Some(SystemCommand::BeginVersion(needed)) => {
            VersionSupport { known: S::VERSION, needed }.check().map_err(UnknownCommand::new)
        }
        Some(_) => Ok(()),
        None => decode(command).map(drop).map_err(UnknownCommand::new),
    }
}

fn show<S: State>(command: &Bytes) -> String {
    let command = user_command(command).unwrap_or_default();
    let json = || {
        let decoded: S::Command = state::decode_command(&command).ok()?;
        // Allow a few more bytes than are shown, so that long output is marked as truncated.
        let mut buffer = [0; TEXT_BYTES + 4];
        let mut rest = &mut buffer[..];
        let is_shown = serde_json::to_writer(&mut rest, &decoded).is_ok() || rest.write_all(b" ").is_err();
        let length = TEXT_BYTES + 4 - rest.len();
        is_shown.then(|| String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let hexadecimal = || format!("0x{:x}", command.slice(..command.len().min(TEXT_BYTES)));
    // The command's serde implementation is application code, so it may panic.
    catch_unwind(AssertUnwindSafe(json)).ok().flatten().unwrap_or_else(hexadecimal)
}
