//! The bank's state machine: accounts and outstanding cheques.

use std::collections::BTreeSet;

use quorate::Replicated;
use serde::{Deserialize, Serialize};

pub(crate) const ACCOUNTS: usize = 5;

/// A bank. To move money, a client draws a cheque on one account and deposits it into another.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Bank {
    accounts: [u64; ACCOUNTS],
    /// Cheques that have not been cashed yet.
    pub(crate) cheques: BTreeSet<Cheque>,
    pub(crate) last_number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Cheque {
    number: u64,
    amount: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Withdraws money from an account. Replies with a cheque unless the account has insufficient funds.
    Write { account: usize, amount: u64 },
    /// Deposits a cheque into an account. Has no effect if the cheque was already cashed.
    Cash { cheque: Cheque, account: usize },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Returns the oldest outstanding cheque.
    Oldest,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Reply {
    Cheque(Cheque),
    Nothing,
}

impl Bank {
    pub(crate) fn new() -> Self {
        Self { accounts: [100; ACCOUNTS], cheques: BTreeSet::new(), last_number: 0 }
    }

    /// Returns the sum of all balances and outstanding cheques, which must never change.
    pub(crate) fn total(&self) -> u64 {
        self.accounts.iter().chain(self.cheques.iter().map(|cheque| &cheque.amount)).sum()
    }
}

impl Replicated for Bank {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Option<Cheque>;

    fn apply(&mut self, command: Command) -> Reply {
        match command {
            Command::Write { account, amount } => {
                let Some(balance) = self.accounts.get_mut(account).filter(|balance| **balance >= amount)
                else {
                    return Reply::Nothing;
                };
                *balance -= amount;
                self.last_number += 1;
                let cheque = Cheque { number: self.last_number, amount };
                self.cheques.insert(cheque);
                Reply::Cheque(cheque)
            }
            Command::Cash { cheque, account } => {
                if let Some(balance) = self.accounts.get_mut(account)
                    && self.cheques.remove(&cheque)
                {
                    *balance += cheque.amount;
                }
                Reply::Nothing
            }
        }
    }

    fn query(&self, query: Query) -> Option<Cheque> {
        match query {
            Query::Oldest => self.cheques.first().copied(),
        }
    }
}
