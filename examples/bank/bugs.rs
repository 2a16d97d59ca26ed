//! Common bugs in replicated state machines.

use std::{
    borrow::Borrow,
    collections::HashSet,
    time::{SystemTime, UNIX_EPOCH},
};

use quorate::Replicated;
use serde::{Deserialize, Serialize};

use crate::bank::{Bank, Cheque, Command, Query, Reply};

/// A bug that the simulator must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
pub(crate) enum Bug {
    /// A cheque can be cashed twice, by two clients or by one client that retries.
    Twice,
    /// The set of cashed cheques is missing from snapshots.
    Snapshot,
    /// A query's answer depends on the iteration order of a `HashSet`.
    Order,
    /// Cheque numbers come from the server's clock.
    Clock,
}

/// A bank with an injected bug.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Flawed {
    bank: Bank,
    bug: Bug,
    #[serde(skip)]
    cashed: HashSet<Cheque>,
}

impl Flawed {
    pub(crate) fn new(bug: Bug) -> Self {
        Self { bank: Bank::new(), bug, cashed: HashSet::new() }
    }
}

impl Replicated for Flawed {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Option<Cheque>;

    fn apply(&mut self, command: Command) -> Reply {
        match (self.bug, command) {
            (Bug::Twice, Command::Cash { cheque, .. }) => {
                self.bank.cheques.insert(cheque);
            }
            (Bug::Snapshot, Command::Cash { cheque, .. }) if self.cashed.insert(cheque) => {
                self.bank.cheques.insert(cheque);
            }
            (Bug::Clock, Command::Write { .. }) => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                self.bank.last_number = now.subsec_nanos().into();
            }
            _ => {}
        }
        self.bank.apply(command)
    }

    fn query(&self, query: Query) -> Option<Cheque> {
        if self.bug != Bug::Order {
            return self.bank.query(query);
        }
        let cheques: HashSet<Cheque> = self.bank.cheques.iter().copied().collect();
        cheques.into_iter().next()
    }
}

impl Borrow<Bank> for Flawed {
    fn borrow(&self) -> &Bank {
        &self.bank
    }
}
