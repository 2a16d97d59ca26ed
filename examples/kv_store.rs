//! The `kv_server` state machine: a string key-value store for data such as sessions, caches and settings.
//!
//! The hard part is key expiration. If each server expired keys by its own clock, the replicas would diverge:
//! a key overwritten just as it expires could be lost on some servers. Time is therefore replicated through
//! the log ([`Replicated::advance_time`]), and a deadline deletes only the value it was set for.
#![expect(missing_docs, reason = "keys and values need no explanation")]

use std::{
    fmt,
    ops::Bound::{Included, Unbounded},
    sync::Arc,
    time::Duration,
};

use clap::Subcommand;
use imbl::{OrdMap, OrdSet};
use quorate::Replicated;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// A key-value store with optional key expiration.
///
/// The maps are persistent B-trees: clones share data, so taking a snapshot of a large store is cheap. The first
/// write to a shared tree node copies its entries, so keys and values must be cheap to clone too. A `SmolStr` also
/// stores a short key in the node itself, which avoids a cache miss for each comparison.
/// With a million keys, cloning a `BTreeMap` would stall the server for over a second, and a persistent red-black tree
/// would almost triple the restart time.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    entries: OrdMap<SmolStr, Entry>,
    /// Key expiration times, earliest first.
    deadlines: OrdSet<(Duration, SmolStr)>,
    /// Current log time.
    now: Duration,
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    value: Arc<str>,
    expires: Option<Duration>,
}

/// Read-only requests, which are not written to the log. They double as `kv_client` subcommands.
#[derive(Clone, Debug, Serialize, Deserialize, Subcommand)]
pub enum Query {
    /// Show the value of a key.
    Get { key: String },
    /// Show all keys that start with PREFIX, and their values.
    List {
        #[arg(default_value = "")]
        prefix: String,
    },
}

/// Requests that modify the store. They double as `kv_client` subcommands.
#[derive(Clone, Debug, Serialize, Deserialize, Subcommand)]
pub enum Command {
    /// Set a key.
    Put {
        key: String,
        value: String,
        /// Delete the key after this many seconds, unless it is overwritten first.
        #[arg(long, value_name = "SECONDS")]
        expires: Option<u64>,
    },
    /// Set a key if its value is OLD. Without --old, set it if it does not exist.
    Swap {
        key: String,
        value: String,
        #[arg(long)]
        old: Option<String>,
    },
    /// Delete a key.
    Delete { key: String },
}

/// The result of a query.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The value of the key; `None` if the key does not exist.
    Value(Option<String>),
    Entries(Vec<(String, String)>),
}

/// The result of a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The key was not set, because it has this value instead of the expected one.
    NotSwapped(Option<String>),
}

impl Replicated for Store {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Put { key, value, expires } => self.put(&key, &value, expires),
            Command::Swap { key, value, old } => {
                let current = self.get(&key);
                if current != old {
                    return Reply::NotSwapped(current);
                }
                self.put(&key, &value, None);
            }
            Command::Delete { key } => {
                self.entries.remove(key.as_str());
            }
        }
        Reply::Done
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        while let Some(deadline) = self.deadlines.get_min().filter(|(time, _)| *time <= self.now).cloned() {
            self.deadlines.remove(&deadline);
            let (time, key) = deadline;
            // The key may have been overwritten since this deadline was set.
            if self.entries.get(&key).is_some_and(|entry| entry.expires == Some(time)) {
                self.entries.remove(&key);
            }
        }
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.deadlines.get_min().map(|(time, _)| time.saturating_sub(self.now))
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::Get { key } => Answer::Value(self.get(&key)),
            Query::List { prefix } => {
                let entries = self.entries.range::<_, str>((Included(prefix.as_str()), Unbounded));
                let matching = entries.take_while(|(key, _)| key.starts_with(&prefix));
                Answer::Entries(
                    matching.map(|(key, entry)| (key.to_string(), entry.value.to_string())).collect(),
                )
            }
        }
    }
}

impl Store {
    fn get(&self, key: &str) -> Option<String> {
        self.entries.get(key).map(|entry| entry.value.to_string())
    }

    fn put(&mut self, key: &str, value: &str, expires: Option<u64>) {
        let expires = expires.map(|seconds| self.now.saturating_add(Duration::from_secs(seconds)));
        if let Some(time) = expires {
            self.deadlines.insert((time, key.into()));
        }
        self.entries.insert(key.into(), Entry { value: value.into(), expires });
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(Some(value)) => f.write_str(value),
            Self::Value(None) => f.write_str("(no such key)"),
            Self::Entries(entries) => {
                entries.iter().try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))
            }
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::NotSwapped(Some(value)) => write!(f, "not swapped: current value is {value}"),
            Self::NotSwapped(None) => f.write_str("not swapped: no such key"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(entries: &[(&str, &str)]) -> Store {
        let mut store = Store::default();
        for (key, value) in entries {
            store.put(key, value, None);
        }
        store
    }

    #[test]
    fn swap_requires_expected_value() {
        let mut store = store(&[("color", "red")]);
        let mut swap = |key: &str, old: Option<&str>| {
            store.apply(Command::Swap { key: key.into(), value: "blue".into(), old: old.map(Into::into) })
        };
        assert_eq!(swap("color", None), Reply::NotSwapped(Some("red".into())));
        assert_eq!(swap("color", Some("red")), Reply::Done);
        assert_eq!(swap("flag", Some("red")), Reply::NotSwapped(None));
        assert_eq!(swap("flag", None), Reply::Done);
    }

    #[test]
    fn key_expires_unless_overwritten() {
        let mut store = store(&[("kept", "red")]);
        let second = Duration::from_secs(1);
        for key in ["gone", "renewed", "settled"] {
            store.put(key, "red", Some(10));
        }
        store.advance_time(second * 9);
        store.put("renewed", "blue", Some(10));
        store.put("settled", "blue", None);
        assert_eq!(store.entries.len(), 4);
        store.advance_time(second);
        assert_eq!(store.entries.keys().collect::<Vec<_>>(), ["kept", "renewed", "settled"]);
        store.advance_time(second * 9);
        assert_eq!(store.entries.keys().collect::<Vec<_>>(), ["kept", "settled"]);
        assert!(store.deadlines.is_empty());
    }

    #[test]
    fn list_filters_by_prefix() {
        let store = store(&[("a", "1"), ("ab", "2"), ("abc", "3"), ("b", "4")]);
        let Answer::Entries(entries) = store.query(Query::List { prefix: "ab".into() }) else {
            panic!("expected a list of entries")
        };
        assert_eq!(entries, [("ab".into(), "2".into()), ("abc".into(), "3".into())]);
    }
}
