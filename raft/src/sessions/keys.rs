//! The commands with keys that their callers have chosen, and their responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use super::{
    budget::{KEY_BYTES, Shares, Stored},
    command::milliseconds,
    response::{SessionRefusal, StoredResponse},
    table::Decision,
};

/// The longest key, in bytes.
pub(super) const KEY_BYTES_MAX: usize = 256;

/// The keys of one client may use this many times the room that is still free. So a single client can use seven eighths
/// of the room, and leaves the rest to the others. This is the rule by which switches share their buffers (Choudhury and
/// Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
const SHARE_OF_FREE: u64 = 7;

/// The keys that are remembered after a certain entry of the log.
pub(super) struct Keys<R> {
    /// A persistent map, so that a snapshot can copy it without delay.
    remembered: RememberedKeys<R>,
    /// When each key is forgotten, the soonest first.
    ends: BTreeSet<(u64, Bytes)>,
    /// The charge for the records of all keys, and for those of each client.
    record_bytes: u64,
    by_client: BTreeMap<u64, u64>,
    large_responses: Shares<(u64, Bytes)>,
}

pub(super) type RememberedKeys<R> = RedBlackTreeMapSync<Bytes, Remembered<R>>;

/// The data that is kept for a key.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Remembered<R> {
    /// The client that is charged for the key.
    pub(super) client: u64,
    /// The key is forgotten when the log's time is later than this, in milliseconds.
    pub(super) end_ms: u64,
    /// The response to the first command with this key.
    pub(super) response: Stored<R>,
}

fn record_bytes(key: &Bytes) -> u64 {
    KEY_BYTES + key.len() as u64
}

impl<R: StoredResponse> Keys<R> {
    pub(super) fn new(remembered: RememberedKeys<R>) -> Self {
        let (ends, by_client, large_responses) = (BTreeSet::new(), BTreeMap::new(), Shares::new());
        let mut keys = Self { remembered, ends, record_bytes: 0, by_client, large_responses };
        keys.remembered().iter().for_each(|(key, known)| keys.index(key, known));
        keys
    }

    pub(super) fn count(&self) -> u64 {
        self.remembered.size() as u64
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.record_bytes + self.large_responses.bytes()
    }

    /// Returns a copy of the current keys. This takes the same time for any number of keys.
    pub(super) fn remembered(&self) -> RememberedKeys<R> {
        self.remembered.clone()
    }

    /// Forgets the keys whose lifetime has ended when the log's time is `now_ms`.
    pub(super) fn forget(&mut self, now_ms: u64) {
        while self.ends.first().is_some_and(|(end_ms, _)| *end_ms < now_ms)
            && let Some((end_ms, key)) = self.ends.pop_first()
            && let Some(Remembered { client, response, .. }) = self.remembered.get(&key)
        {
            self.large_responses.update(*client, response.charge(|| (end_ms, key.clone())), None);
            self.record_bytes -= record_bytes(&key);
            let own = self.by_client.entry(*client).or_default();
            *own -= record_bytes(&key);
            if *own == 0 {
                self.by_client.remove(client);
            }
            self.remembered.remove_mut(&key);
        }
    }

    /// Decides what happens to a client's command with this key, if all keys may use `limit` bytes.
    pub(super) fn decide(&self, client: u64, key: &Bytes, limit: u64) -> Decision<R> {
        if let Some(known) = self.remembered.get(key) {
            return known.response.repeat();
        }
        if key.len() > KEY_BYTES_MAX {
            return Decision::Refuse(SessionRefusal::KeyTooLong);
        }
        // Refuse the new key instead of forgetting an old one early. If the old command came again, it would be applied
        // twice.
        let free = limit.saturating_sub(self.record_bytes);
        let own = self.by_client.get(&client).copied().unwrap_or_default();
        if free < record_bytes(key) || own >= free.saturating_mul(SHARE_OF_FREE) {
            return Decision::Refuse(SessionRefusal::TooManyKeys);
        }
        Decision::Apply
    }

    /// Remembers the response to a command that was [to be applied](Decision::Apply) at `now_ms`.
    pub(super) fn keep(&mut self, client: u64, key: &Bytes, now_ms: u64, lifetime: Duration, response: R) {
        // Copy the key. Otherwise it would keep the memory of its whole command.
        let key = Bytes::copy_from_slice(key);
        let end_ms = now_ms.saturating_add(milliseconds(lifetime));
        let known = Remembered { client, end_ms, response: Stored::new(Some(response)) };
        self.index(&key, &known);
        self.remembered.insert_mut(key, known);
    }

    fn index(&mut self, key: &Bytes, known: &Remembered<R>) {
        self.ends.insert((known.end_ms, key.clone()));
        self.record_bytes += record_bytes(key);
        *self.by_client.entry(known.client).or_default() += record_bytes(key);
        self.large_responses.update(
            known.client,
            None,
            known.response.charge(|| (known.end_ms, key.clone())),
        );
    }

    /// Replaces the response of a key, or discards it.
    pub(super) fn replace_response(&mut self, key: &[u8], response: Option<R>) {
        let Some(known) = self.remembered.get_mut(key) else { return };
        let old = std::mem::replace(&mut known.response, Stored::new(response));
        let end = || (known.end_ms, Bytes::copy_from_slice(key));
        self.large_responses.update(known.client, old.charge(end), known.response.charge(end));
    }

    /// Discards large responses until the keys use at most `limit` bytes. Returns how many it has discarded.
    pub(super) fn evict(&mut self, limit: u64) -> u64 {
        let mut evictions = 0;
        while self.bytes() > limit
            && let Some((_, key)) = self.large_responses.next_to_evict()
        {
            self.replace_response(&key, None);
            evictions += 1;
        }
        evictions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_nothing_else_of_its_command_in_memory() {
        let mut keys = Keys::new(RememberedKeys::new_sync());
        let command = Bytes::from(vec![7; 1_000_000]);
        keys.keep(1, &command.slice(..3), 0, Duration::from_secs(1), ());
        assert!(command.is_unique());
    }
}
