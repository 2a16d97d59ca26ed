//! The library's own part of a group's replicated state, and the commands that change it.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    codec,
    initial_members::InitialMembers,
    members::{MemberChange, MemberReply, MemberTable},
    placement::{GroupChange, GroupReply, PlacementTable},
    skip::{Call, Skip, Suspended},
};
use crate::{
    group::GroupId,
    sessions::SessionCommand,
    state_machine::{RestoreError, UnknownCommand},
};

/// The first byte of a [`SystemCommand`]. Commands of the user's type begin with other bytes.
const SYSTEM_COMMAND: u8 = 0xd1;

/// What every group replicates besides the user's state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SystemState {
    /// The epoch of the group's [fencing tokens](crate::FencingToken).
    pub(crate) epoch: u64,
    /// Whether the user's state [was told](crate::Replicated::begin_epoch) of that epoch.
    pub(crate) is_epoch_told: bool,
    /// The active [version](crate::Replicated::VERSION) of the user's state.
    pub(crate) version: u32,
    /// The calls to the user's state that were skipped, in the order of the log.
    pub(crate) skipped: Vec<Call>,
    pub(crate) suspended: Suspended,
}

/// What only the main group replicates.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterMetadata {
    pub(crate) members: MemberTable,
    pub(crate) groups: PlacementTable,
    /// The ids of the clusters from which this one was restored, directly or in several steps.
    pub(crate) predecessors: BTreeSet<u64>,
}

/// The library's part of a snapshot. The user's state follows it.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SystemSnapshot {
    pub(crate) state: SystemState,
    /// `None` except in the main group.
    pub(crate) cluster: Option<ClusterMetadata>,
}

/// A command of the library itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SystemCommand {
    /// Begins a new epoch of fencing tokens, with at least this number.
    BeginEpoch(u64),
    /// Switches to this version of the user's state.
    BeginVersion(u32),
    Members(MemberChange),
    Groups(GroupChange),
    Supersede(Supersede),
    /// Has the replicas that expect the comparison with this id compute their digests. It changes no state.
    Digest(u64),
    /// Skips a call that has failed. The replica handles this before its state machine sees it.
    Skip(Skip),
    /// Resumes the methods that are [suspended](Suspended).
    Resume,
}

/// Turns the metadata of a cluster into those of the cluster that is restored from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Supersede {
    /// The id of the old cluster.
    pub(crate) predecessor: u64,
    /// The node id of the first server.
    pub(crate) node: u64,
    /// The random number that identifies its data directory.
    pub(crate) store: u64,
    /// The time of the command in milliseconds since 1970. The epochs of new groups begin with it.
    pub(crate) clock_ms: u64,
    /// The groups that continue, as ranges of ids, each with its first and its last id. All other groups are removed.
    pub(crate) groups: Vec<(GroupId, GroupId)>,
}

/// The reply to a [`SystemCommand`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum SystemReply {
    Done,
    /// The epoch with this number has begun.
    Epoch(u64),
    Members(MemberReply),
    Groups(GroupReply),
}

impl SystemCommand {
    /// Encodes the command for a session.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![SYSTEM_COMMAND];
        codec::append(self, &mut bytes);
        bytes.into()
    }

    /// Encodes the command for the log, as one that does not belong to a session.
    pub(crate) fn encode_plain(&self) -> Bytes {
        SessionCommand::Plain(self.encode()).encode()
    }

    /// Returns whether the command concerns only the [`ClusterMetadata`].
    pub(crate) const fn changes_metadata(&self) -> bool {
        matches!(self, Self::Members(_) | Self::Groups(_) | Self::Supersede(_))
    }

    /// Decodes a command. Returns `None` if it is one of the user.
    pub(crate) fn decode(command: &[u8]) -> Result<Option<Self>, UnknownCommand> {
        let Some((&SYSTEM_COMMAND, command)) = command.split_first() else { return Ok(None) };
        codec::decode(command).map(Some).map_err(UnknownCommand::new)
    }
}

impl SystemState {
    /// Returns the state of a new group, whose fencing tokens begin with `epoch`.
    pub(crate) fn new(epoch: u64) -> Self {
        Self { epoch, is_epoch_told: false, version: 1, skipped: Vec::new(), suspended: Suspended::default() }
    }

    /// Records that `call` was skipped.
    pub(crate) fn skip(&mut self, call: Call) {
        self.skipped.push(call);
        self.suspended.on_skipped(call.method);
    }

    /// Begins a new epoch, and returns its number.
    pub(crate) fn begin_epoch(&mut self, at_least: u64) -> u64 {
        self.epoch = self.epoch.saturating_add(1).max(at_least);
        self.is_epoch_told = false;
        self.epoch
    }
}

impl ClusterMetadata {
    /// Returns the metadata with which a cluster begins.
    pub(crate) fn new(initial: &InitialMembers) -> Self {
        Self { members: MemberTable::new(initial), ..Self::default() }
    }

    /// Applies a command. Returns the reply, and the groups whose placement has changed.
    pub(crate) fn apply(&mut self, command: SystemCommand) -> (SystemReply, Vec<GroupId>) {
        let before = self.members.servers();
        match command {
            SystemCommand::Members(change) => {
                let down =
                    if let MemberChange::Dismiss { down, .. } | MemberChange::Demote { down, .. } = &change {
                        down.clone()
                    } else {
                        BTreeSet::new()
                    };
                let (reply, now) = (self.members.apply(change), self.members.servers());
                let changed = if now == before { Vec::new() } else { self.groups.adapt(&now, &down) };
                (SystemReply::Members(reply), changed)
            }
            SystemCommand::Groups(change) => {
                let (reply, changed) = self.groups.apply(change, &before);
                (SystemReply::Groups(reply), changed.into_iter().collect())
            }
            SystemCommand::Supersede(command) => {
                self.members.supersede(command.node, command.store);
                self.predecessors.insert(command.predecessor);
                (SystemReply::Done, self.groups.supersede(&command))
            }
            SystemCommand::BeginEpoch(_)
            | SystemCommand::BeginVersion(_)
            | SystemCommand::Digest(_)
            | SystemCommand::Skip(_)
            | SystemCommand::Resume => (SystemReply::Done, Vec::new()),
        }
    }
}

impl SystemSnapshot {
    /// Returns the bytes for a snapshot: their number (8 bytes, little-endian), and then the [encoded](codec) value.
    /// The arguments are borrowed, because the metadata may be large.
    pub(crate) fn encode(state: &SystemState, cluster: Option<&ClusterMetadata>) -> Vec<u8> {
        let mut bytes = vec![0; 8];
        codec::append(&(state, cluster), &mut bytes);
        let length = bytes.len() as u64 - 8;
        bytes[..8].copy_from_slice(&length.to_le_bytes());
        bytes
    }

    pub(crate) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&Self::encode(&self.state, self.cluster.as_ref()))
    }

    /// Reads the library's part. The rest of `snapshot` is the user's state.
    pub(crate) fn read(snapshot: &mut dyn Read) -> Result<Self, RestoreError> {
        let mut length = [0; 8];
        snapshot.read_exact(&mut length)?;
        // The length may be wrong, so allocate only for the bytes that really follow.
        let mut bytes = Vec::new();
        snapshot.take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
        codec::decode(&bytes).map_err(RestoreError::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::InitialMember;

    #[test]
    fn a_snapshot_is_read_back_up_to_the_state_of_the_user() {
        let member = InitialMember { address: "a:1".to_owned(), store: 1, created_ms: 300 };
        let mut cluster = ClusterMetadata::new(&InitialMembers::new([member]).unwrap());
        let create = GroupChange::Create { name: "orders".to_owned(), servers: vec![1], clock_ms: 1_000 };
        assert_eq!(cluster.apply(SystemCommand::Groups(create)).1, [GroupId(1)]);
        for cluster in [Some(cluster), None] {
            let snapshot =
                SystemSnapshot { state: SystemState { version: 2, ..SystemState::new(300) }, cluster };
            let mut bytes = Vec::new();
            snapshot.write(&mut bytes).unwrap();
            bytes.extend_from_slice(b"user");
            let mut rest = &bytes[..];
            assert_eq!((SystemSnapshot::read(&mut rest).unwrap(), rest), (snapshot, &b"user"[..]));
        }
    }

    #[test]
    fn each_new_epoch_is_greater_also_if_the_clock_has_gone_back() {
        let mut state = SystemState::new(53);
        for (at_least, begun) in [(100, 100), (7, 101), (101, 102)] {
            assert_eq!((state.begin_epoch(at_least), state.epoch), (begun, begun));
        }
    }
}
