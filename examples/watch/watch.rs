//! Delivers each change to the watched keys exactly once and in order, even if servers fail.
//!
//! **The hard part:** if a server pushes changes to its subscribers, a broken connection or a failover can
//! drop or duplicate some of them. Here, servers keep no subscriber state. The state machine gives each
//! change a sequence number and retains the most recent changes. A watcher requests the changes after the
//! last one it saw, which any server can provide. Sequence numbers are reused after a restore, so a position
//! also includes the epoch.

use std::collections::{BTreeMap, VecDeque};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// A key-value store that also retains its most recent changes, oldest first.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Store {
    values: BTreeMap<String, String>,
    pub(crate) changes: VecDeque<Change>,
    /// Sequence number of the last change. Numbering starts at 1.
    last: u64,
    epoch: u64,
    kept: usize,
}

/// A watcher's position: the epoch and the sequence number of the last change it saw.
pub(crate) type Position = (u64, u64);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) number: u64,
    pub(crate) key: String,
    /// `None` if the key was deleted.
    pub(crate) value: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put(String, Option<String>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// Returns the changes after position `after` to keys that start with `prefix`.
    Updates { prefix: String, after: Option<Position> },
}

/// The watcher's new position and the updates leading up to it, or `None` if nothing changed.
pub(crate) type Answer = Option<(Position, Updates)>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Updates {
    Changes(Vec<Change>),
    /// All current values. Sent to a new watcher, after a restore, or when the changes that a watcher missed
    /// are no longer retained.
    All(BTreeMap<String, String>),
}

impl Store {
    /// Creates a store that retains the last `kept` changes. A higher value lets watchers stay disconnected
    /// for longer.
    pub(crate) fn keeping(kept: usize) -> Self {
        Self { values: BTreeMap::new(), changes: VecDeque::new(), last: 0, epoch: 0, kept }
    }

    /// Returns the new position and the updates since `after`, or `None` if there are none.
    pub(crate) fn updates(&self, prefix: &str, after: Option<Position>) -> Answer {
        let now = (self.epoch, self.last);
        let forgotten = self.last - self.changes.len() as u64;
        // Before the first change, the store is empty in every epoch.
        let is_known = |(epoch, last): &Position| (*epoch >= self.epoch || *last == 0) && *last >= forgotten;
        let Some(after) = after.filter(is_known).map(|(epoch, last)| (epoch.max(self.epoch), last)) else {
            let values = self.values.iter().filter(|(key, _)| key.starts_with(prefix));
            let values = values.map(|(key, value)| (key.clone(), value.clone())).collect();
            return Some((now, Updates::All(values)));
        };
        let is_relevant =
            |change: &&Change| (self.epoch, change.number) > after && change.key.starts_with(prefix);
        let changes: Vec<_> = self.changes.iter().filter(is_relevant).cloned().collect();
        if changes.is_empty() { None } else { Some((now, Updates::Changes(changes))) }
    }
}

impl Replicated for Store {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, Command::Put(key, value): Command) {
        match value.clone() {
            Some(value) => self.values.insert(key.clone(), value),
            None => self.values.remove(&key),
        };
        self.last += 1;
        self.changes.push_back(Change { number: self.last, key, value });
        if self.changes.len() > self.kept {
            self.changes.pop_front();
        }
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    fn query(&self, Query::Updates { prefix, after }: Query) -> Answer {
        self.updates(&prefix, after)
    }
}

/// Waits for updates to keys that start with `prefix`, and advances the caller's position `known`. Persist
/// the position to resume from it after a restart.
pub(crate) fn next_updates<S: Replicated<Query = Query, Answer = Answer>>(
    client: &impl GroupApi<S>,
    prefix: &str,
    known: &mut Option<Position>,
) -> Result<Updates, CallError> {
    loop {
        let query = Query::Updates { prefix: prefix.to_owned(), after: *known };
        match client.watch(query, &None) {
            Ok(Some((last, updates))) => {
                *known = Some(last);
                return Ok(updates);
            }
            Ok(None) | Err(CallError::WaitTimedOut) => {}
            Err(error) => return Err(error),
        }
    }
}
