//! The budget in bytes for sessions and their responses, and who has to give way when it is exhausted.
//!
//! The table stores two kinds of data, which are charged differently:
//!
//! - A **record** says that a session is open, or that a command was applied. Records decide whether a command is
//!   applied, so each is charged a fixed size, which is the same on every node.
//! - A **large response** is charged its real size. That may differ between nodes, for example while a rolling update
//!   adds a field to a reply. So it must never decide whether a command is applied. When there is no room, the response
//!   is discarded, and its record stays.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    response::{SessionRefusal, StoredResponse},
    table::Decision,
};

// Changing one of the next three numbers changes the results of commands that are already in logs.

/// The budget of a new group.
pub(super) const BUDGET_DEFAULT: u64 = 512 << 20;

/// The charge for an open session, and for each command in it that the client has not acknowledged.
pub(super) const SESSION_BYTES: u64 = 1_024;
pub(super) const COMMAND_BYTES: u64 = 256;

/// A response of up to this size is included in the charge for its record, and is never discarded.
const SMALL_RESPONSE_BYTES: usize = 64;

/// The charge for a large response, in addition to its size. It pays for its place in [`Shares`].
const RESPONSE_BYTES: u64 = 128;

/// All sizes below this count as equal when [`Shares`] compares them. This also decides the results of commands.
const MODEST_BYTES: u64 = 16 << 10;

/// The response to a command that was applied.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Stored<R> {
    /// `None` if it was discarded.
    pub(super) response: Option<R>,
    /// Its charge, if it is large. Otherwise 0.
    bytes: u64,
}

impl<R: StoredResponse> Stored<R> {
    pub(super) fn new(response: Option<R>) -> Self {
        let size = response.as_ref().map_or(0, R::size);
        Self { response, bytes: if size > SMALL_RESPONSE_BYTES { size as u64 + RESPONSE_BYTES } else { 0 } }
    }

    /// Returns its entry in the [`Shares`] of large responses, if it is large.
    pub(super) fn charge<K>(&self, key: impl FnOnce() -> K) -> Option<(K, u64)> {
        (self.bytes > 0).then(|| (key(), self.bytes))
    }

    /// Returns the answer to a command that has come again.
    pub(super) fn repeat(&self) -> Decision<R> {
        self.response.clone().map_or(Decision::Refuse(SessionRefusal::ResponseDiscarded), Decision::Duplicate)
    }
}

/// Counts the bytes of each client, and chooses which item to evict: the largest item of the client that uses most.
///
/// Sizes are compared by their [classes](class). Among equals, the item with the least key `K` is evicted, so keys
/// begin with an age.
pub(super) struct Shares<K> {
    bytes: u64,
    clients: BTreeMap<u64, Share<K>>,
    /// The class of each client, with its first item.
    order: BTreeSet<(Class, K)>,
}

struct Share<K> {
    bytes: u64,
    items: BTreeSet<(Class, K)>,
}

type Class = Reverse<u32>;

/// Returns the class of a size. The sizes in a class differ by less than a factor of two, or they are all modest.
fn class(bytes: u64) -> Class {
    Reverse(bytes.max(MODEST_BYTES - 1).ilog2())
}

impl<K: Ord + Clone> Shares<K> {
    pub(super) const fn new() -> Self {
        Self { bytes: 0, clients: BTreeMap::new(), order: BTreeSet::new() }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn next_to_evict(&self) -> Option<K> {
        self.order.first().map(|(_, key)| key.clone())
    }

    /// Removes the item `old` of a client, and adds `new`. Each is a key and a number of bytes.
    pub(super) fn update(&mut self, client: u64, old: Option<(K, u64)>, new: Option<(K, u64)>) {
        if old == new {
            return;
        }
        let size = |item: &Option<(K, u64)>| item.as_ref().map_or(0, |(_, bytes)| *bytes);
        self.bytes = self.bytes - size(&old) + size(&new);
        let share = self.clients.entry(client).or_insert(Share { bytes: 0, items: BTreeSet::new() });
        let before = share.rank();
        if let Some((key, bytes)) = old {
            let was_charged = share.items.remove(&(class(bytes), key));
            assert!(was_charged, "client {client} releases {bytes} bytes that it was not charged");
            share.bytes -= bytes;
        }
        if let Some((key, bytes)) = new {
            share.items.insert((class(bytes), key));
            share.bytes += bytes;
        }
        let after = share.rank();
        if after.is_none() {
            self.clients.remove(&client);
        }
        if before != after {
            before.iter().for_each(|before| _ = self.order.remove(before));
            self.order.extend(after);
        }
    }
}

impl<K: Ord + Clone> Share<K> {
    fn rank(&self) -> Option<(Class, K)> {
        self.items.first().map(|(_, key)| (class(self.bytes), key.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_item_of_the_largest_client_is_evicted_first_and_among_modest_ones_the_oldest() {
        // The client, the age, and the bytes of each item.
        let items = [(1, 1, 100), (2, 2, 9_000), (3, 3, 100), (3, 4, 40_000), (4, 5, 10)];
        let many = (6..10).map(|age| (5, age, 20_000));
        let items: Vec<(u64, usize, u64)> = items.into_iter().chain(many).collect();
        let mut shares = Shares::new();
        items.iter().for_each(|&(client, age, bytes)| shares.update(client, None, Some((age, bytes))));
        let evict = || {
            let (client, age, bytes) = items[shares.next_to_evict()? - 1];
            shares.update(client, Some((age, bytes)), None);
            Some(age)
        };
        assert_eq!(Vec::from_iter(std::iter::from_fn(evict)), [6, 4, 7, 8, 9, 1, 2, 3, 5]);
        assert_eq!(shares.bytes(), 0);
    }
}
