//! The responses to commands with keys that their callers have chosen. They are the same on every node.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use super::{command::milliseconds, response::SessionRefusal, table::Decision};
use crate::state_machine::KeyUsage;

/// The longest key, in bytes.
pub(super) const KEY_BYTES_MAX: usize = 256;

/// The budget of a new cluster. Changing this changes the results of commands that are already in logs.
pub(super) const KEY_BUDGET_DEFAULT: u64 = 1_000_000;

/// The keys that are remembered after a certain entry of the log.
pub(super) struct Keys<R> {
    /// A persistent map, so that a snapshot can copy it without delay.
    remembered: RememberedKeys<R>,
    /// When each key is forgotten, the soonest first.
    ends: BTreeSet<(u64, Bytes)>,
    /// The maximum number of keys. All nodes must refuse the same commands, so it is set through the log.
    pub(super) budget: u64,
}

pub(super) type RememberedKeys<R> = RedBlackTreeMapSync<Bytes, Remembered<R>>;

/// The data that is kept for a key.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Remembered<R> {
    /// The key is forgotten when the log's time is later than this, in milliseconds.
    pub(super) end_ms: u64,
    /// The response to the first command with this key.
    pub(super) response: R,
}

impl<R: Clone> Keys<R> {
    pub(super) fn new(remembered: RememberedKeys<R>, budget: u64) -> Self {
        let ends = remembered.iter().map(|(key, known)| (known.end_ms, key.clone())).collect();
        Self { remembered, ends, budget }
    }

    pub(super) fn usage(&self) -> KeyUsage {
        KeyUsage { keys: self.remembered.size() as u64, budget: self.budget }
    }

    /// Returns a copy of the current keys. This takes the same time for any number of keys.
    pub(super) fn remembered(&self) -> RememberedKeys<R> {
        self.remembered.clone()
    }

    /// Forgets the keys whose lifetime has ended when the log's time is `now_ms`.
    pub(super) fn forget(&mut self, now_ms: u64) {
        while self.ends.first().is_some_and(|(end_ms, _)| *end_ms < now_ms)
            && let Some((_, key)) = self.ends.pop_first()
        {
            self.remembered.remove_mut(&key);
        }
    }

    /// Decides what happens to a command with this key.
    pub(super) fn decide(&self, key: &Bytes) -> Decision<R> {
        if let Some(known) = self.remembered.get(key) {
            return Decision::Again(known.response.clone());
        }
        if key.len() > KEY_BYTES_MAX {
            return Decision::Refuse(SessionRefusal::KeyTooLong);
        }
        // Refuse the new key instead of forgetting an old one early. If the old command came again, it would be applied
        // twice.
        if self.usage().keys >= self.budget {
            return Decision::Refuse(SessionRefusal::TooManyKeys);
        }
        Decision::Apply
    }

    /// Remembers the response to a command that was [to be applied](Decision::Apply) at `now_ms`.
    pub(super) fn keep(&mut self, key: &Bytes, now_ms: u64, lifetime: Duration, response: R) {
        // Copy the key. Otherwise it would keep the memory of its whole command.
        let key = Bytes::copy_from_slice(key);
        let end_ms = now_ms.saturating_add(milliseconds(lifetime));
        self.ends.insert((end_ms, key.clone()));
        self.remembered.insert_mut(key, Remembered { end_ms, response });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_new_key_is_refused_when_there_is_no_room_and_an_old_one_is_answered() {
        let mut keys = Keys::new(RememberedKeys::new_sync(), 2);
        let [one, two, three] = ["one", "two", "three"].map(Bytes::from);
        for (key, lifetime) in [(&one, SECOND), (&two, 2 * SECOND)] {
            assert!(matches!(keys.decide(key), Decision::Apply));
            keys.keep(key, 500, lifetime, key.len());
        }
        assert!(matches!(keys.decide(&three), Decision::Refuse(SessionRefusal::TooManyKeys)));
        assert!(matches!(keys.decide(&one), Decision::Again(3)));

        keys.forget(1_500);
        assert!(matches!(keys.decide(&one), Decision::Again(3)), "1,000 ms are not more than 1,000 ms");
        keys.forget(1_501);
        assert!(matches!(keys.decide(&three), Decision::Apply));
        assert!(matches!(keys.decide(&two), Decision::Again(3)));
    }

    #[test]
    fn a_key_keeps_nothing_else_of_its_command_in_memory() {
        let mut keys = Keys::new(RememberedKeys::new_sync(), 1);
        let command = Bytes::from(vec![7; 1_000_000]);
        keys.keep(&command.slice(..3), 0, SECOND, ());
        assert!(command.is_unique());
    }
}
