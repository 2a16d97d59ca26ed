//! The library's own part of a group's replicated state, and the commands that change it.

use std::io::{self, Read, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{SessionCommand, StoredSessions};
use crate::{
    node::{BoxError, UnknownCommand},
    util::codec,
};

/// The first byte of a [`SystemCommand`]. Commands for the state begin with other bytes.
const SYSTEM_COMMAND: u8 = 0xd1;

/// What every group replicates besides its sessions and the user's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SystemState {
    /// The epoch of the group's [fencing tokens](crate::FencingToken).
    pub(crate) epoch: u64,
    /// Whether the user's state [was told](crate::Replicated::begin_epoch) of that epoch.
    pub(crate) is_epoch_notified: bool,
    /// The active [version](crate::Replicated::VERSION) of the user's state.
    pub(crate) version: u32,
    /// The last version for which [`begin_version`](crate::Replicated::begin_version) was called.
    pub(crate) migrated: u32,
}

/// A command of the library itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SystemCommand {
    /// Begins a new epoch of fencing tokens, with at least this number.
    BeginEpoch(u64),
    /// Switches to this version of the user's state.
    BeginVersion(u32),
    /// Has the replicas compute their digests. It changes no state.
    Digest,
    /// Takes the place of a command that was skipped, in the log of a recovered cluster.
    Skipped,
}

/// The beginning of a snapshot. The state follows it, unless that is the initial state of the program.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) system: SystemState,
    pub(crate) sessions: StoredSessions,
}

impl SystemCommand {
    /// Encodes the command for a session.
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = vec![SYSTEM_COMMAND];
        codec::append(&self, &mut bytes);
        bytes.into()
    }

    /// Encodes the command for the log, as one that does not belong to a session.
    pub(crate) fn encode_plain(self) -> Bytes {
        SessionCommand::Plain(self.encode()).encode()
    }

    /// Decodes a command. Returns `None` if it is one for the state.
    pub(crate) fn decode(command: &[u8]) -> Result<Option<Self>, UnknownCommand> {
        let Some((&SYSTEM_COMMAND, command)) = command.split_first() else { return Ok(None) };
        codec::decode(command).map(Some).map_err(UnknownCommand::new)
    }
}

impl SystemState {
    /// Returns the state of a new group that begins with this epoch and this version.
    pub(crate) const fn new(epoch: u64, version: u32) -> Self {
        Self { epoch, is_epoch_notified: false, version, migrated: 1 }
    }
}

impl SnapshotHeader {
    /// Writes the number of bytes (8 bytes, little-endian), and then the [encoded](codec) header.
    pub(crate) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let bytes = codec::encode(self);
        output.write_all(&(bytes.len() as u64).to_le_bytes())?;
        output.write_all(&bytes)
    }

    pub(crate) fn read(snapshot: &mut dyn Read) -> Result<Self, BoxError> {
        let mut length = [0; 8];
        snapshot.read_exact(&mut length)?;
        // The length may be wrong, so allocate only for the bytes that really follow.
        let mut bytes = Vec::new();
        snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
        Ok(codec::decode(&bytes)?)
    }
}
