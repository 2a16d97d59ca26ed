//! The library's own part of a group's replicated state, and the commands that change it.

use std::io::{self, Read, Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{SessionCommand, StoredSessions};
use crate::{
    node::{BoxError, UnknownCommand},
    util::codec,
};

/// The first byte of a [`SystemCommand`]. Application commands never start with this byte.
const SYSTEM_COMMAND: u8 = 0xd1;

/// Library state that every group replicates alongside its sessions and the application's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SystemState {
    /// The epoch of the group's [fencing tokens](crate::FencingToken).
    pub(crate) epoch: u64,
    /// Whether the state machine [was notified](crate::Replicated::begin_epoch) of `epoch`.
    pub(crate) is_epoch_notified: bool,
    /// The active state machine [version](crate::Replicated::VERSION).
    pub(crate) version: u32,
    /// The last version for which [`begin_version`](crate::Replicated::begin_version) was called.
    pub(crate) migrated: u32,
}

/// A command handled by the library instead of the application.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SystemCommand {
    /// Starts a new fencing token epoch with at least this number.
    BeginEpoch(u64),
    /// Switches to this state machine version.
    BeginVersion(u32),
    /// Makes the replicas compute their digests. Does not change the state.
    Digest,
    /// Placeholder for a skipped command in a recovered cluster's log.
    Skipped,
}

/// The start of a snapshot. It is followed by the application's state, which is omitted if it is the initial
/// state.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) system: SystemState,
    pub(crate) sessions: StoredSessions,
}

impl SystemCommand {
    /// Encodes the command as a session command payload.
    pub(crate) fn encode(self) -> Bytes {
        let mut bytes = vec![SYSTEM_COMMAND];
        codec::append(&self, &mut bytes);
        bytes.into()
    }

    /// Encodes the command for the log, without a session.
    pub(crate) fn encode_plain(self) -> Bytes {
        SessionCommand::Plain(self.encode()).encode()
    }

    /// Decodes a system command. Returns `None` for an application command.
    pub(crate) fn decode(command: &[u8]) -> Result<Option<Self>, UnknownCommand> {
        let Some((&SYSTEM_COMMAND, command)) = command.split_first() else { return Ok(None) };
        codec::decode(command).map(Some).map_err(UnknownCommand::new)
    }
}

impl SystemState {
    /// Returns the state of a new group with the given initial epoch and version.
    pub(crate) const fn new(epoch: u64, version: u32) -> Self {
        Self { epoch, is_epoch_notified: false, version, migrated: 1 }
    }
}

impl SnapshotHeader {
    /// Writes a length prefix (8 bytes, little-endian) followed by the [encoded](codec) header.
    pub(crate) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let bytes = codec::encode(self);
        output.write_all(&(bytes.len() as u64).to_le_bytes())?;
        output.write_all(&bytes)
    }

    pub(crate) fn read(snapshot: &mut dyn Read) -> Result<Self, BoxError> {
        let mut length = [0; 8];
        snapshot.read_exact(&mut length)?;
        // The length is untrusted, so allocate only for the bytes actually read.
        let mut bytes = Vec::new();
        snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
        Ok(codec::decode(&bytes)?)
    }
}
