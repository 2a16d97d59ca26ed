//! Reports each change of the watched keys exactly once and in order, even if servers fail.
//!
//! **The hard part:** if a server pushes changes to its subscribers, some changes are lost or sent twice when
//! a connection breaks or another server takes over. Here, the servers do not remember their subscribers. The
//! replicated state numbers all changes, and stores the latest ones. A watcher requests the changes after the
//! last one that it has seen, and every server can answer that. After a restore, the same numbers stand for
//! other changes. So a position also contains the epoch.

use std::collections::{BTreeMap, VecDeque};

use quorate::{CallError, GroupApi, Replicated};
use serde::{Deserialize, Serialize};

/// Keys with values, and their latest changes, the oldest first.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Store {
    values: BTreeMap<String, String>,
    pub(crate) changes: VecDeque<Change>,
    /// The number of the last change. They are counted from 1.
    last: u64,
    epoch: u64,
    kept: usize,
}

/// How far a watcher is: the epoch, and the number of the last change that it has seen.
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
    /// Returns the changes of the keys with this prefix after this position.
    News { prefix: String, after: Option<Position> },
}

/// The news and the position after them, or `None` if nothing has changed.
pub(crate) type Answer = Option<(Position, News)>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum News {
    Changes(Vec<Change>),
    /// All values. This is for a new watcher, for one that was disconnected for so long that the changes
    /// which it has missed are no longer stored, and after a restore.
    All(BTreeMap<String, String>),
}

impl Store {
    /// Creates a store that keeps this number of changes. With more changes, a watcher can be disconnected
    /// for longer.
    pub(crate) fn keeping(kept: usize) -> Self {
        Self { values: BTreeMap::new(), changes: VecDeque::new(), last: 0, epoch: 0, kept }
    }

    /// Returns the news after a position, and the position after them. `None` if there are none.
    pub(crate) fn news(&self, prefix: &str, after: Option<Position>) -> Answer {
        let now = (self.epoch, self.last);
        let forgotten = self.last - self.changes.len() as u64;
        // Before the first change, the store is empty in every epoch.
        let is_known = |(epoch, last): &Position| (*epoch >= self.epoch || *last == 0) && *last >= forgotten;
        let Some(after) = after.filter(is_known).map(|(epoch, last)| (epoch.max(self.epoch), last)) else {
            let values = self.values.iter().filter(|(key, _)| key.starts_with(prefix));
            let values = values.map(|(key, value)| (key.clone(), value.clone())).collect();
            return Some((now, News::All(values)));
        };
        let is_news =
            |change: &&Change| (self.epoch, change.number) > after && change.key.starts_with(prefix);
        let changes: Vec<_> = self.changes.iter().filter(is_news).cloned().collect();
        (!changes.is_empty()).then_some((now, News::Changes(changes)))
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

    fn query(&self, Query::News { prefix, after }: Query) -> Answer {
        self.news(&prefix, after)
    }
}

/// Waits for news about the keys with this prefix. `known` says how far the caller is. If a program stores
/// it, it can continue from there after a restart.
pub(crate) fn next_news<S: Replicated<Query = Query, Answer = Answer>>(
    client: &impl GroupApi<S>,
    prefix: &str,
    known: &mut Option<Position>,
) -> Result<News, CallError> {
    loop {
        let query = Query::News { prefix: prefix.to_owned(), after: *known };
        match client.watch(query, &None) {
            Ok(Some((last, news))) => {
                *known = Some(last);
                return Ok(news);
            }
            Ok(None) | Err(CallError::WaitTimedOut) => {}
            Err(error) => return Err(error),
        }
    }
}
