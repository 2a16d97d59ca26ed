//! The register: the library's own data in the replicated state of a group, and the commands that change them.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    address_book::AddressBook,
    catalogue::{Catalogue, GroupChange, GroupReply},
    codec,
    directory::{Change, ChangeReply, Directory},
    successor::Succession,
};
use crate::{
    sessions::SessionCommand,
    state_machine::{RestoreError, UnknownCommand},
    typed::EncodingError,
};

/// The first bytes of the commands for the register, beginning with [`Change`]s of the directory and [`GroupChange`]s.
/// Commands of the user's type begin with other bytes.
const CHANGE: u8 = 0xd1;
const GROUP_CHANGE: u8 = 0xd2;
const SUCCEED: u8 = 0xd3;
const BEGIN_VERSION: u8 = 0xd4;

/// The library's own data in the replicated state of a group.
pub(super) struct Register {
    content: Content,
    annex: Annex,
}

enum Content {
    /// The main group has the directory of servers and the catalogue of groups.
    Cluster { directory: Directory, book: Arc<AddressBook> },
    /// Any other group has only the epoch of its fencing tokens.
    Group { epoch: u64 },
}

/// Data that the first releases did not have. A snapshot contains them at the end of the register, and only if they
/// differ from the default. So this release can read the snapshots of earlier ones, and earlier releases can read the
/// snapshots of this one as long as these features are not used.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Annex {
    /// The active version of the user's state: see [`Replicated::VERSION`](crate::Replicated::VERSION).
    version: u32,
    /// The ids of the clusters of which this one is the [successor](super::successor).
    predecessors: BTreeSet<u64>,
}

impl Default for Annex {
    fn default() -> Self {
        Self { version: 1, predecessors: BTreeSet::new() }
    }
}

/// A command that changes the register.
pub(super) enum Order {
    Change(Change),
    Groups(GroupChange),
    /// Turns the state into that of a successor cluster. The reply is that of a change of the directory.
    Succeed(Succession),
    /// Switches to this version of the user's state. The reply is that of a change of the directory.
    BeginVersion(u32),
}

/// The reply to an [`Order`].
pub(super) enum OrderReply {
    Change(ChangeReply),
    Groups(GroupReply),
    /// The state must switch to these versions, one after the other.
    Versions(RangeInclusive<u32>),
}

impl Order {
    /// Encodes the command for the log.
    pub(super) fn encode(&self) -> Bytes {
        // Encoding cannot fail, because the commands contain only strings and numbers.
        let (first, encoded) = match self {
            Self::Change(change) => (CHANGE, codec::encode(change).unwrap_or_default()),
            Self::Groups(change) => (GROUP_CHANGE, codec::encode(change).unwrap_or_default()),
            Self::Succeed(succession) => (SUCCEED, codec::encode(succession).unwrap_or_default()),
            Self::BeginVersion(version) => (BEGIN_VERSION, codec::encode(version).unwrap_or_default()),
        };
        [&[first][..], &encoded].concat().into()
    }

    /// Encodes the command for the log as one that does not belong to a session.
    pub(super) fn encode_plain(&self) -> Bytes {
        SessionCommand::Plain(self.encode()).encode()
    }

    /// Decodes a command. Returns `None` if it is not for the register.
    pub(super) fn decode(command: &[u8]) -> Option<Result<Self, UnknownCommand>> {
        let order = match command.split_first()? {
            (&CHANGE, change) => codec::decode(change).map(Self::Change),
            (&GROUP_CHANGE, change) => codec::decode(change).map(Self::Groups),
            (&SUCCEED, succession) => codec::decode(succession).map(Self::Succeed),
            (&BEGIN_VERSION, version) => codec::decode(version).map(Self::BeginVersion),
            _ => return None,
        };
        Some(order.map_err(UnknownCommand::new))
    }
}

impl Register {
    /// Returns the register of the main group.
    pub(super) fn of_cluster(directory: Directory, book: Arc<AddressBook>) -> Self {
        Self { content: Content::Cluster { directory, book }, annex: Annex::default() }
    }

    /// Returns the register of any other group. Its fencing tokens begin with `epoch`.
    pub(super) fn of_group(epoch: u64) -> Self {
        Self { content: Content::Group { epoch }, annex: Annex::default() }
    }

    /// Applies a command.
    pub(super) fn carry_out(&mut self, order: Order) -> OrderReply {
        match (&mut self.content, order) {
            (_, Order::BeginVersion(version)) => {
                let first = self.annex.version + 1;
                self.annex.version = self.annex.version.max(version);
                OrderReply::Versions(first..=version)
            }
            (Content::Cluster { directory, book }, Order::Change(change)) => {
                let before = directory.members();
                let reply = directory.change(change);
                book.learn(directory);
                let members = directory.members();
                if members != before {
                    book.groups.adapt(&members);
                }
                OrderReply::Change(reply)
            }
            (Content::Cluster { directory, book }, Order::Groups(change)) => {
                OrderReply::Groups(book.groups.change(change, &directory.members()))
            }
            (Content::Group { epoch }, Order::Change(Change::BeginEpoch(at_least))) => {
                *epoch = epoch.saturating_add(1).max(at_least);
                OrderReply::Change(ChangeReply::EpochBegun(*epoch))
            }
            (Content::Cluster { directory, book }, Order::Succeed(succession)) => {
                directory.succeed(&succession);
                book.learn(directory);
                book.groups.succeed(&succession);
                self.annex.predecessors.insert(succession.predecessor);
                book.learn_predecessors(&self.annex.predecessors);
                OrderReply::Change(ChangeReply::Done)
            }
            // These commands are only for the main group.
            (Content::Group { .. }, Order::Change(_) | Order::Succeed(_)) => {
                OrderReply::Change(ChangeReply::NotListed)
            }
            (Content::Group { .. }, Order::Groups(_)) => OrderReply::Groups(GroupReply::NoGroup),
        }
    }

    /// Returns the epoch of the group's fencing tokens.
    pub(super) fn epoch(&self) -> u64 {
        match &self.content {
            Content::Cluster { directory, .. } => directory.epoch(),
            Content::Group { epoch } => *epoch,
        }
    }

    /// Encodes the register for a snapshot.
    pub(super) fn encode(&self) -> Result<Bytes, EncodingError> {
        let (annex, has_annex) = (&self.annex, self.annex != Annex::default());
        match &self.content {
            Content::Cluster { directory, book } => {
                let catalogue = book.groups.read();
                // Releases that do not support groups can read the register as long as there are none.
                match (has_annex, catalogue.is_new()) {
                    (true, _) => codec::encode(&(directory, &*catalogue, annex)),
                    (false, false) => codec::encode(&(directory, &*catalogue)),
                    (false, true) => codec::encode(directory),
                }
            }
            Content::Group { epoch } if has_annex => codec::encode(&(epoch, annex)),
            Content::Group { epoch } => codec::encode(epoch),
        }
    }

    /// Decodes the register from a snapshot. Call [`restore`](Self::restore) after the rest of the snapshot was read.
    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Restored, RestoreError> {
        // Older forms end earlier, so exactly one of the forms can be decoded.
        let restored = match &self.content {
            Content::Cluster { .. } => codec::decode(bytes)
                .or_else(|_| {
                    codec::decode(bytes)
                        .map(|(directory, catalogue)| (directory, catalogue, Annex::default()))
                })
                .or_else(|_| {
                    codec::decode(bytes).map(|directory| (directory, Catalogue::default(), Annex::default()))
                })
                .map(|(directory, catalogue, annex)| Restored::Cluster(directory, catalogue, annex)),
            Content::Group { .. } => codec::decode(bytes)
                .or_else(|_| codec::decode(bytes).map(|epoch| (epoch, Annex::default())))
                .map(|(epoch, annex)| Restored::Group(epoch, annex)),
        };
        restored.map_err(RestoreError::new)
    }

    pub(super) fn restore(&mut self, restored: Restored) {
        self.annex = match (&mut self.content, restored) {
            (Content::Cluster { directory, book }, Restored::Cluster(new, catalogue, annex)) => {
                *directory = new;
                book.learn(directory);
                book.groups.replace(catalogue);
                book.learn_predecessors(&annex.predecessors);
                annex
            }
            (Content::Group { epoch }, Restored::Group(new, annex)) => {
                *epoch = new;
                annex
            }
            // `decode` always returns the same kind as `self`.
            (Content::Cluster { .. }, Restored::Group(..))
            | (Content::Group { .. }, Restored::Cluster(..)) => return,
        }
    }
}

/// The register in a snapshot.
pub(super) enum Restored {
    Cluster(Directory, Catalogue, Annex),
    Group(u64, Annex),
}

impl Restored {
    /// Returns the version of the user's state that follows in the snapshot.
    pub(super) fn version(&self) -> u32 {
        let (Self::Cluster(.., annex) | Self::Group(_, annex)) = self;
        annex.version
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::founding::{Founder, Founders};

    /// Snapshots of earlier releases do not contain the annex, and those of the first release do not contain groups
    /// either.
    #[test]
    fn registers_come_back_from_snapshots_of_every_release() {
        let founder = Founder { address: "a:1".to_owned(), store: 1, created_ms: 300 };
        let directory = Directory::founded_by(&Founders::new([founder]).unwrap());
        let (mut catalogue, annex) = (Catalogue::default(), Annex { version: 2, predecessors: [7].into() });
        let create = GroupChange::Create { name: "orders".to_owned(), servers: vec![1], clock_ms: 1_000 };
        catalogue.change(create, &[1].into());

        let book = || Arc::new(AddressBook::new(crate::NodeId(1), directory.clone(), &[].into(), None));
        let new = || Register::of_cluster(directory.clone(), book());
        let clusters = [
            (codec::encode(&directory), Catalogue::default(), Annex::default()),
            (codec::encode(&(&directory, &catalogue)), catalogue.clone(), Annex::default()),
            (codec::encode(&(&directory, &catalogue, &annex)), catalogue, annex.clone()),
        ];
        for (bytes, catalogue, annex) in clusters {
            let (bytes, mut register) = (bytes.unwrap(), new());
            register.restore(register.decode(&bytes).unwrap());
            let Content::Cluster { book, .. } = &register.content else { panic!("it is the main group's") };
            assert_eq!((&*book.groups.read(), &register.annex), (&catalogue, &annex));
            assert_eq!(register.encode().unwrap(), bytes);
        }
        for (bytes, annex) in
            [(codec::encode(&300_u64), Annex::default()), (codec::encode(&(300_u64, &annex)), annex)]
        {
            let (bytes, mut register) = (bytes.unwrap(), Register::of_group(1));
            register.restore(register.decode(&bytes).unwrap());
            assert_eq!((register.epoch(), &register.annex), (300, &annex));
            assert_eq!(register.encode().unwrap(), bytes);
        }
    }
}
