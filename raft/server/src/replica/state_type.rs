//! What a server does with a user's state outside its state machine, as functions that do not show the
//! state's type.

use std::{
    any::{Any, TypeId, type_name},
    io::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;

use super::failure::TEXT_BYTES;
use crate::{
    metadata::MetadataCommand,
    node::{UnknownCommand, extension::Check},
    protocol::{ReadResult, VersionSupport},
    sessions::{FormatError, SessionCommand, SystemCommand},
    state::{self, DatabaseError, Digest, State},
    util::codec,
};

/// The type of a group's state.
#[derive(Clone, Copy)]
pub(super) struct StateType {
    pub(super) id: TypeId,
    pub(super) name: &'static str,
    /// The latest version of the state that the program supports.
    pub(super) version: u32,
    /// Returns the version that has introduced an encoded command, as far as this program knows it.
    pub(super) introduced_in: fn(&[u8]) -> u32,
    /// Returns the answer to an encoded query. The number is the limit of
    /// [`state::encode_within`].
    pub(super) query: fn(&dyn Any, &[u8], usize) -> ReadResult,
    /// Encodes the whole state, with such a limit too.
    pub(super) encode: fn(&dyn Any, usize) -> ReadResult,
    /// Returns the digest of a view.
    pub(super) digest: fn(&dyn Any) -> Result<Option<Digest>, DatabaseError>,
    /// Returns whether the program knows the command of a session.
    pub(super) check: Check,
    /// Returns the user's command in that of a session as JSON, or else in hexadecimal.
    pub(super) show: fn(&Bytes) -> String,
}

impl StateType {
    pub(super) fn of<S: State>() -> Self {
        Self {
            id: TypeId::of::<S>(),
            name: type_name::<S>(),
            version: S::VERSION,
            introduced_in: |command| state::decode(command).map_or(1, |command| S::introduced_in(&command)),
            query: query::<S>,
            encode: encode::<S>,
            digest: |view| view.downcast_ref().map_or(Ok(None), S::digest),
            check: check::<S>,
            show: show::<S>,
        }
    }

    /// Returns the type of the metadata, which clients cannot read.
    pub(super) fn of_metadata() -> Self {
        let check = |command: &Bytes| {
            let command = SessionCommand::decode(command).map_err(UnknownCommand::new)?;
            command
                .payload()
                .map(|it| codec::decode::<MetadataCommand>(it))
                .transpose()
                .map(drop)
                .map_err(UnknownCommand::new)
        };
        Self { check, ..Self::of::<()>() }
    }
}

/// Returns the user's command inside the command of a session, if there is one.
pub(super) fn user_command(command: &Bytes) -> Option<Bytes> {
    let command = SessionCommand::decode(command).ok()?;
    command.payload().filter(|command| matches!(SystemCommand::decode(command), Ok(None))).cloned()
}

fn query<S: State>(state: &dyn Any, query: &[u8], max_bytes: usize) -> ReadResult {
    let (Some(state), Ok(query)) = (state.downcast_ref(), state::decode_new_command(query)) else {
        return ReadResult::UnknownQuery;
    };
    match S::query(state, query).map(|answer| state::encode_within::<S::Answer>(answer, max_bytes)) {
        Ok(Ok(answer)) => ReadResult::Value(answer),
        Ok(Err(error)) => ReadResult::Failed(format!("cannot send the answer: {error}")),
        Err(error) => ReadResult::Failed(format!("the database cannot be read: {error}")),
    }
}

fn encode<S: State>(state: &dyn Any, max_bytes: usize) -> ReadResult {
    match state.downcast_ref().map(|view| S::encode_view(view, max_bytes)) {
        Some(Ok(state)) => ReadResult::Value(state),
        Some(Err(error)) => ReadResult::Failed(error.to_string()),
        None => ReadResult::UnknownQuery,
    }
}

fn check<S: State>(command: &Bytes) -> Result<(), UnknownCommand> {
    let command = match SessionCommand::decode(command) {
        Ok(command) => command,
        Err(error @ FormatError::UnknownFormat(_)) => return Err(UnknownCommand::new(error)),
        // Damaged bytes are accepted here, and answered with `NotUnderstood`.
        Err(FormatError::Corrupt) => return Ok(()),
    };
    let Some(command) = command.payload() else { return Ok(()) };
    match SystemCommand::decode(command)? {
        Some(SystemCommand::BeginVersion(needed)) => {
            VersionSupport { known: S::VERSION, needed }.check().map_err(UnknownCommand::new)
        }
        Some(_) => Ok(()),
        None => state::decode_new_command::<S::Command>(command).map(drop).map_err(UnknownCommand::new),
    }
}

fn show<S: State>(command: &Bytes) -> String {
    let command = user_command(command).unwrap_or_default();
    let json = || {
        let decoded: S::Command = state::decode_command(&command).ok()?;
        // A few more bytes than are shown, so that the text is marked as cut off.
        let mut buffer = [0; TEXT_BYTES + 4];
        let mut rest = &mut buffer[..];
        let is_shown = serde_json::to_writer(&mut rest, &decoded).is_ok() || rest.write_all(b" ").is_err();
        let length = TEXT_BYTES + 4 - rest.len();
        is_shown.then(|| String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let hexadecimal = || format!("0x{:x}", command.slice(..command.len().min(TEXT_BYTES)));
    // The serde implementation of the command is code of the user too.
    catch_unwind(AssertUnwindSafe(json)).ok().flatten().unwrap_or_else(hexadecimal)
}
