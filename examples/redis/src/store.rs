//! The state machine: strings and lists, with expiry in log time.

use std::time::Duration;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet, Vector};
use quorate::Replicated;
use serde::{Deserialize, Serialize};

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    /// Each value, and when it expires.
    strings: OrdMap<Bytes, (Bytes, Option<Duration>)>,
    lists: OrdMap<Bytes, Vector<Bytes>>,
    deadlines: OrdSet<(Duration, Bytes)>,
    now: Duration,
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
    const VERSION: u32 = 2;

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::IncrBy(..)) { 2 } else { 1 }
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
                let Some(next) = number::<i64>(value).and_then(|number| number.checked_add(amount)) else {
                    return Reply::error("value is not an integer or out of range");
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

pub fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
