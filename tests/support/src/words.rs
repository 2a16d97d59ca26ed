//! The state machine that most tests use. Each additional state machine type monomorphizes the whole server
//! again.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_typed::Replicated;
use serde::{Deserialize, Serialize};

use super::{MILLISECOND, sleep};

/// Counts how often each word was added.
#[derive(Default, Serialize, Deserialize)]
pub struct Words {
    #[serde(default)]
    pub counts: BTreeMap<String, u64>,
}

/// A [`Hold`] of this word stops `clone`, which a replica calls when it starts.
pub const CLONE: &str = "(clone)";

/// Adding this word takes 50 ms.
pub const SLOW: &str = "(slow)";

impl Clone for Words {
    fn clone(&self) -> Self {
        Hold::wait(CLONE);
        Self { counts: self.counts.clone() }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Command {
    Add(String),
    Panic,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Query {
    Count(String),
}

impl Replicated for Words {
    type Command = Command;
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    fn apply(&mut self, command: Command) -> u64 {
        match command {
            Command::Add(word) => {
                Hold::wait(&word);
                if word == SLOW {
                    sleep(50 * MILLISECOND);
                }
                let count = self.counts.entry(word).or_default();
                *count += 1;
                *count
            }
            Command::Panic => panic!("no more words"),
        }
    }

    fn query(&self, Query::Count(word): Query) -> u64 {
        Hold::wait(&word);
        self.counts.get(&word).copied().unwrap_or_default()
    }
}

pub fn add(word: &str) -> Command {
    Command::Add(word.to_owned())
}

pub fn count(word: &str) -> Query {
    Query::Count(word.to_owned())
}

thread_local! {
    /// The words that are held in the simulation of this thread, and how many calls have waited for each.
    static HELD: Mutex<BTreeMap<String, Arc<Mutex<u32>>>> = Mutex::default();
}

/// While this exists, the simulated state machines do not return from a command or a query with its word.
pub struct Hold(String, Arc<Mutex<u32>>);

impl Hold {
    pub fn new(word: &str) -> Self {
        let calls = Arc::default();
        HELD.with(|held| held.lock().insert(word.to_owned(), Arc::clone(&calls)));
        Self(word.to_owned(), calls)
    }

    /// Returns how many calls have begun to wait.
    pub fn calls(&self) -> u32 {
        *self.1.lock()
    }

    /// Blocks while `word` is held.
    pub fn wait(word: &str) {
        let calls = || HELD.with(|held| held.lock().get(word).cloned());
        calls().inspect(|calls| *calls.lock() += 1);
        while calls().is_some() {
            sleep(5 * MILLISECOND);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        HELD.with(|held| held.lock().remove(&self.0));
    }
}
