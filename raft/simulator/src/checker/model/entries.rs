//! All entries that were ever in any log.

use std::collections::BTreeMap;

use crate::{
    checker::invariants::LOG_MATCHING,
    violation::{BrokenGuarantee, ensure},
};
use quorate::{ConfChange, Entry, EntryId, EntryKind};

/// How many entries are kept. Those of the oldest terms are dropped.
const ENTRIES_MAX: usize = 1 << 16;

/// All entries that were ever in any log.
#[derive(Default)]
pub(crate) struct Entries {
    known: BTreeMap<EntryId, Known>,
    /// Some of the entries up to this one, ordered by term, were dropped from memory.
    forgotten: EntryId,
}

/// What is known about an entry, to distinguish it from others.
struct Known {
    follows: EntryId,
    fingerprint: u64,
    change: Option<ConfChange>,
}

impl Entries {
    /// Returns whether the entry was seen before, or may have been.
    pub(crate) fn may_know(&self, id: EntryId) -> bool {
        id <= self.forgotten || self.known.contains_key(&id)
    }

    /// Checks Log Matching: if this entry was seen before, it had the same contents and the same predecessor.
    pub(crate) fn check_matching(&mut self, follows: EntryId, entry: &Entry) -> Result<(), BrokenGuarantee> {
        let fingerprint = fingerprint(entry);
        if let Some(known) = self.known.get(&entry.id) {
            return ensure(
                known.fingerprint == fingerprint && known.follows == follows,
                LOG_MATCHING,
                || {
                    let contents = if known.fingerprint == fingerprint { "the same" } else { "different" };
                    format!(
                        "{} is in one log after {}, and in another one after {follows}, with {contents} contents",
                        entry.id, known.follows
                    )
                },
            );
        }
        if entry.id > self.forgotten {
            let is_change = entry.kind() == EntryKind::ConfChange;
            let change = if is_change { ConfChange::from_data(entry.data()) } else { None };
            self.known.insert(entry.id, Known { follows, fingerprint, change });
        }
        if self.known.len() > ENTRIES_MAX
            && let Some((id, _)) = self.known.pop_first()
        {
            self.forgotten = id;
        }
        Ok(())
    }

    /// Returns the change of membership in this entry, if it is one.
    pub(crate) fn change(&self, id: EntryId) -> Option<&ConfChange> {
        self.known.get(&id)?.change.as_ref()
    }
}

/// Returns a hash that differs if two entries with the same id have different contents.
fn fingerprint(entry: &Entry) -> u64 {
    let data = u64::from(crc32fast::hash(entry.data())) << 32;
    let context = u64::from(crc32fast::hash(entry.context().as_bytes()));
    let shape = (entry.data().len() as u64).rotate_left(32) ^ (entry.kind() as u64).rotate_left(62);
    data ^ context ^ shape
}
