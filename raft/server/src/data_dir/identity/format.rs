//! The layouts of the `identity` file: see `docs/disk-format.md`.
//!
//! Fields are encoded by position, so the file has its own records, which do not change with the types in memory. The
//! layouts differ only in how they store the [`Nonce`], which is the records' type parameter:
//!
//! | version | written by | nonce |
//! |---|---|---|
//! | 1 | e6ab8bdb | `()`, which takes no bytes |
//! | 1 | d126a2c7 | `Option<u64>` |
//! | 2 | later releases | [`StoredNonce`] |
//!
//! A file gets the current version when its contents next change, so reading never writes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{IdentityFile, Stage};
use crate::{
    data_dir::meta_file::Stored,
    metadata::{InitialMember, InitialMembers, MemberInfo, Nonce, OptionalAddress, ServerId},
    state::InitialState,
    util::codec::{self, DecodeError},
};

impl Stored for IdentityFile {
    const VERSION: u8 = 2;

    fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![Self::VERSION];
        codec::append(&Record::from(self.clone()), &mut bytes);
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes {
            [Self::VERSION, record @ ..] => Ok(codec::decode::<Record<StoredNonce>>(record)?.into()),
            // Version 1 is a bare record, whose first byte is the codec's.
            _ => decode_version_1(bytes),
        }
    }
}

/// Decodes either layout of version 1, which the file does not name.
///
/// A member's file can parse as both, because a nonce looks like the length and the first key of the addresses that
/// follow it. The right reading is the one in which the server has an entry in the addresses. A file with a nonce has
/// no such reading without one, unless the random nonce equals the node ID.
fn decode_version_1(bytes: &[u8]) -> Result<IdentityFile, DecodeError> {
    let without_nonce = codec::decode::<Record<()>>(bytes).map(IdentityFile::from);
    let with_nonce = codec::decode::<Record<Option<u64>>>(bytes).map(IdentityFile::from);
    match (without_nonce, with_nonce) {
        (Ok(one), Ok(other)) => [one, other].into_iter().find(lists_itself).ok_or(DecodeError::Invalid),
        (one, other) => one.or(other),
    }
}

fn lists_itself(identity: &IdentityFile) -> bool {
    match &identity.stage {
        Stage::Member { info, .. } => info.addresses.contains_key(&info.node),
        Stage::New | Stage::Prepared(..) | Stage::Removed => true,
    }
}

#[derive(Serialize, Deserialize)]
struct Record<N> {
    dir_id: u64,
    created_ms: u64,
    stage: StageRecord<N>,
    restored_from: BTreeSet<u64>,
}

#[derive(Serialize, Deserialize)]
enum StageRecord<N> {
    New,
    Prepared(MembersRecord<N>, InitialState),
    Member {
        node: ServerId,
        members: MembersRecord<N>,
        addresses: BTreeMap<ServerId, OptionalAddress>,
        skipped: BTreeSet<u64>,
        initial_state: Option<InitialState>,
        has_had_peers: bool,
        log: Option<u64>,
    },
    Removed,
}

#[derive(Serialize, Deserialize)]
struct MembersRecord<N> {
    first_node: ServerId,
    members: Vec<InitialMember>,
    nonce: N,
}

#[derive(Serialize, Deserialize)]
enum StoredNonce {
    Absent,
    Pending,
    Drawn(u64),
}

impl<N: Into<Nonce>> From<Record<N>> for IdentityFile {
    fn from(Record { dir_id, created_ms, stage, restored_from }: Record<N>) -> Self {
        let stage = match stage {
            StageRecord::New => Stage::New,
            StageRecord::Prepared(members, initial_state) => Stage::Prepared(members.into(), initial_state),
            StageRecord::Member { node, members, addresses, skipped, initial_state, has_had_peers, log } => {
                let initial_members = members.into();
                let info =
                    MemberInfo { node, initial_members, addresses, skipped, initial_state, has_had_peers };
                Stage::Member { info, log }
            }
            StageRecord::Removed => Stage::Removed,
        };
        Self { dir_id, created_ms, stage, restored_from }
    }
}

impl From<IdentityFile> for Record<StoredNonce> {
    fn from(IdentityFile { dir_id, created_ms, stage, restored_from }: IdentityFile) -> Self {
        let stage = match stage {
            Stage::New => StageRecord::New,
            Stage::Prepared(members, initial_state) => StageRecord::Prepared(members.into(), initial_state),
            Stage::Member { info, log } => {
                let MemberInfo { node, initial_members, addresses, skipped, initial_state, has_had_peers } =
                    info;
                let members = initial_members.into();
                StageRecord::Member { node, members, addresses, skipped, initial_state, has_had_peers, log }
            }
            Stage::Removed => StageRecord::Removed,
        };
        Self { dir_id, created_ms, stage, restored_from }
    }
}

impl<N: Into<Nonce>> From<MembersRecord<N>> for InitialMembers {
    fn from(MembersRecord { first_node, members, nonce }: MembersRecord<N>) -> Self {
        Self { first_node, members, nonce: nonce.into() }
    }
}

impl From<InitialMembers> for MembersRecord<StoredNonce> {
    fn from(InitialMembers { first_node, members, nonce }: InitialMembers) -> Self {
        let nonce = match nonce {
            Nonce::Absent => StoredNonce::Absent,
            Nonce::Pending => StoredNonce::Pending,
            Nonce::Drawn(number) => StoredNonce::Drawn(number),
        };
        Self { first_node, members, nonce }
    }
}

impl From<StoredNonce> for Nonce {
    fn from(nonce: StoredNonce) -> Self {
        match nonce {
            StoredNonce::Absent => Self::Absent,
            StoredNonce::Pending => Self::Pending,
            StoredNonce::Drawn(number) => Self::Drawn(number),
        }
    }
}

impl From<()> for Nonce {
    fn from((): ()) -> Self {
        Self::Absent
    }
}

#[cfg(test)]
mod tests;
