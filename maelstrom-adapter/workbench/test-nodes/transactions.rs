//! The test node for `txn-list-append` and `txn-rw-register`.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use maelstrom::{Error, ErrorCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::central;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Read-only transactions are served from a stale copy.
    StaleReads,
    /// Some transactions are aborted without rolling back their writes.
    ForgetsToRollBack,
    /// Executes half of a transaction, then another transaction, and then the rest.
    Interleaves,
    /// Detects only write-write conflicts, so a transaction commits even if its read set changed.
    IgnoresReads,
    /// Overwrites concurrent transactions' writes with results computed from stale values.
    LosesUpdates,
}

/// The type of value stored under each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Lists,
    Registers,
}

/// `(function, key, value)`.
type Step = (String, u32, Value);

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Txn { txn: Vec<Step> },
}

/// All values written to each key, oldest first.
type Values = BTreeMap<u32, Vec<Value>>;

#[derive(Default)]
struct State {
    values: Values,
    copy: Values,
    /// The number of completed transactions.
    ended: u64,
    is_one_waiting: bool,
}

struct Database {
    kind: Kind,
    bug: Option<Bug>,
    state: Mutex<State>,
    has_ended: Condvar,
}

pub(crate) fn run(kind: Kind, bug: Option<Bug>) -> maelstrom::Result {
    let database = Database { kind, bug, state: Mutex::default(), has_ended: Condvar::new() };
    maelstrom::run(move |node, request| {
        central::forward(node, request, false, |Request::Txn { mut txn }| {
            database.execute(&mut txn)?;
            Ok(json!({ "txn": txn }))
        })
    })
}

impl Database {
    fn execute(&self, txn: &mut [Step]) -> maelstrom::Result {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        match self.bug {
            None => self.apply(&mut state.values, txn),
            Some(Bug::StaleReads) if txn.iter().all(is_read) => self.apply(&mut state.copy, txn),
            Some(Bug::StaleReads) => {
                self.apply(&mut state.values, txn);
                if state.ended.is_multiple_of(50) {
                    state.copy = state.values.clone();
                }
            }
            Some(Bug::ForgetsToRollBack) => {
                self.apply(&mut state.values, txn);
                state.ended += 1;
                if state.ended.is_multiple_of(5) {
                    return Err(conflict());
                }
            }
            Some(Bug::Interleaves) => {
                let (first, rest) = txn.split_at_mut(txn.len() / 2);
                self.apply(&mut state.values, first);
                state = self.let_another_pass(state);
                self.apply(&mut state.values, rest);
            }
            Some(Bug::IgnoresReads | Bug::LosesUpdates) => {
                let before = state.values.clone();
                let mut after = before.clone();
                self.apply(&mut after, txn);
                state = self.let_another_pass(state);
                let written = || txn.iter().filter(|step| !is_read(step)).map(|(_, key, _)| key);
                let is_taken = written().any(|key| state.values.get(key) != before.get(key));
                if is_taken && self.bug == Some(Bug::IgnoresReads) {
                    return Err(conflict());
                }
                written().for_each(|key| drop(state.values.insert(*key, after[key].clone())));
            }
        }
        state.ended += 1;
        self.has_ended.notify_all();
        Ok(())
    }

    fn apply(&self, values: &mut Values, txn: &mut [Step]) {
        for step in txn {
            let is_read = is_read(step);
            let (_, key, value) = step;
            match (values.get(key), self.kind) {
                _ if !is_read => values.entry(*key).or_default().push(value.clone()),
                (Some(list), Kind::Lists) => *value = json!(list),
                (Some(list), Kind::Registers) => *value = json!(list.last()),
                (None, _) => {}
            }
        }
    }

    /// Waits for another transaction to complete, forcing the two to overlap. At most one transaction waits
    /// at a time.
    fn let_another_pass<'a>(&self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        if state.is_one_waiting {
            return state;
        }
        state.is_one_waiting = true;
        let ended = state.ended;
        let wait = self
            .has_ended
            .wait_timeout_while(state, Duration::from_millis(100), |state| state.ended == ended);
        let (mut state, _) = wait.unwrap_or_else(PoisonError::into_inner);
        state.is_one_waiting = false;
        state
    }
}

fn is_read((function, ..): &Step) -> bool {
    function == "r"
}

fn conflict() -> Error {
    Error::new(ErrorCode::TxnConflict, "conflict with a concurrent transaction")
}
