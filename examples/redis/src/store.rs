//! The state machine: strings and lists, with expiry in log time.

use std::time::Duration;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet, Vector};
use quorate::Replicated;
use serde::{Deserialize, Serialize};

pub const NOT_AN_INTEGER: &str = "value is not an integer or out of range";
const OVERFLOW: &str = "increment or decrement would overflow";
const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    /// Each value, and when it expires.
    strings: OrdMap<Bytes, (Bytes, Option<Duration>)>,
    lists: OrdMap<Bytes, Vector<Bytes>>,
    deadlines: OrdSet<(Duration, Bytes)>,
    now: Duration,
    /// Set from version 3 on. Before that, an increment accepts a stored `007` or `+5`, and must do so on replay too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_strict_integers: bool,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Set { key: Bytes, value: Bytes, ttl: Option<Duration> },
    Incr(Bytes),
    Push(Bytes, Vec<Bytes>),
    Pop(Bytes),
    IncrBy(Bytes, i64),
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Option<Bytes>),
    Popped { key: Bytes, item: Bytes, has_more: bool },
    Empty,
}

impl Reply {
    pub fn error(message: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {message}"))
    }
}

impl Replicated for Store {
    type Command = Command;
    type Reply = Reply;
    type Query = Bytes;
    type Answer = Reply;
    const VERSION: u32 = 3;

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::IncrBy(..)) { 2 } else { 1 }
    }

    fn begin_version(&mut self, version: u32) {
        self.has_strict_integers = version >= 3;
    }

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::IncrBy(key, _) if self.lists.contains_key(&key) => Reply::Error(WRONG_TYPE.into()),
            Command::Push(key, _) | Command::Pop(key) if self.strings.contains_key(&key) => {
                Reply::Error(WRONG_TYPE.into())
            }
            Command::Set { key, value, ttl } => {
                let deadline = ttl.map(|ttl| self.now.saturating_add(ttl));
                self.lists.remove(&key);
                if let Some((_, Some(old))) = self.strings.insert(key.clone(), (value, deadline)) {
                    self.deadlines.remove(&(old, key.clone()));
                }
                if let Some(deadline) = deadline {
                    self.deadlines.insert((deadline, key));
                }
                Reply::Status("OK".into())
            }
            Command::Incr(key) => self.apply(Command::IncrBy(key, 1)),
            Command::IncrBy(key, amount) => {
                let (value, _) = self.strings.entry(key).or_insert(("0".into(), None));
                let current = if self.has_strict_integers { integer(value) } else { number(value) };
                let Some(current) = current else { return Reply::error(NOT_AN_INTEGER) };
                let next = match current.checked_add(amount) {
                    Some(next) => next,
                    None if self.has_strict_integers => return Reply::error(OVERFLOW),
                    None => return Reply::error(NOT_AN_INTEGER),
                };
                *value = next.to_string().into();
                Reply::Integer(next)
            }
            Command::Push(key, items) => {
                let list = self.lists.entry(key).or_default();
                for item in items {
                    list.push_front(item);
                }
                Reply::Integer(list.len() as i64)
            }
            Command::Pop(key) => {
                let mut list = self.lists.remove(&key).unwrap_or_default();
                let Some(item) = list.pop_front() else { return Reply::Empty };
                let has_more = !list.is_empty();
                if has_more {
                    self.lists.insert(key.clone(), list);
                }
                Reply::Popped { key, item, has_more }
            }
        }
    }

    fn query(&self, key: Bytes) -> Reply {
        if self.lists.contains_key(&key) {
            return Reply::Error(WRONG_TYPE.into());
        }
        Reply::Bulk(self.strings.get(&key).map(|(value, _)| value.clone()))
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        while self.time_until_deadline() == Some(Duration::ZERO)
            && let Some((_, key)) = self.deadlines.remove_min()
        {
            self.strings.remove(&key);
        }
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.deadlines.get_min().map(|(deadline, _)| deadline.saturating_sub(self.now))
    }
}

/// Parses an integer as Redis does, which accepts only the form that it prints: not `007`, `+5` or `-0`.
pub fn integer(text: &[u8]) -> Option<i64> {
    number::<i64>(text).filter(|integer| integer.to_string().as_bytes() == text)
}

pub fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
