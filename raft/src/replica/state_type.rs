//! What a server does with a user's state outside its state machine, as functions that do not show the state's type.

use std::any::{Any, TypeId, type_name};

use bytes::Bytes;

use crate::{
    metadata::SystemCommand,
    protocol::ReadResult,
    sessions::SessionCommand,
    typed::{self, MachineOf as _, State},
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
    /// Returns the state's reply to an encoded read-only command. The number is the limit of [`typed::encode_within`].
    pub(super) query: fn(&dyn Any, &[u8], usize) -> ReadResult,
    /// Encodes the whole state, with such a limit too.
    pub(super) encode: fn(&dyn Any, usize) -> ReadResult,
}

impl StateType {
    pub(super) fn of<S: State>() -> Self {
        Self {
            id: TypeId::of::<S>(),
            name: type_name::<S>(),
            version: S::VERSION,
            introduced_in: introduced_in::<S>,
            query: query::<S>,
            encode: encode::<S>,
        }
    }
}

/// Returns the user's command inside the command of a session, if there is one.
pub(super) fn user_command(command: &Bytes) -> Option<Bytes> {
    let command = SessionCommand::decode(command).ok()?;
    command.payload().filter(|command| matches!(SystemCommand::decode(command), Ok(None))).cloned()
}

fn introduced_in<S: State>(command: &[u8]) -> u32 {
    typed::decode(command).map_or(1, |command| S::introduced_in(&command))
}

fn query<S: State>(state: &dyn Any, command: &[u8], max_bytes: usize) -> ReadResult {
    let (Some(state), Ok(command)) = (state.downcast_ref(), typed::decode_new_command(command)) else {
        return ReadResult::UnknownCommand;
    };
    match S::query(state, &command)
        .map(|reply| reply.map(|reply| typed::encode_within::<S::Reply>(reply, max_bytes)))
    {
        Ok(Some(Ok(reply))) => ReadResult::Value(reply),
        Ok(Some(Err(error))) => ReadResult::Failed(format!("the reply cannot be sent: {error}")),
        Ok(None) => ReadResult::NotReadOnly,
        Err(error) => ReadResult::Failed(format!("the database cannot be read: {error}")),
    }
}

fn encode<S: State>(state: &dyn Any, max_bytes: usize) -> ReadResult {
    match state.downcast_ref().map(|view| S::Machine::encode_view(view, max_bytes)) {
        Some(Ok(state)) => ReadResult::Value(state),
        Some(Err(error)) => ReadResult::Failed(error.to_string()),
        None => ReadResult::UnknownCommand,
    }
}
