//! Atomically transfers money between accounts in two groups, using two-phase commit.
//!
//! **The hard part:** a command changes only one group, and a client can crash between two commands. If it
//! debits one account and then credits the other, a crash in between loses the money. Here, both groups first
//! prepare, and then a single command decides the outcome. The decision is replicated, so any other client
//! can read it and complete a crashed client's transfer. The payer's group stores the decision, because a
//! separate coordinator group would cost an extra command per transfer.
//!
//! A backup captures both groups at the same point in time, so [`sweep`] also resolves transfers in a
//! restored cluster. However, a client must not continue its own transfer after a restore, because the
//! decision it saw may have been lost. Use one client for the whole transfer: it never changes clusters.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{GroupApi, Replicated, client::CallError};
use serde::{Deserialize, Serialize};

/// One group's accounts and its side of each pending transfer.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Bank {
    pub(crate) accounts: BTreeMap<String, u64>,
    /// Money debited from an account, which is refunded if the transfer aborts.
    pub(crate) outgoing: BTreeMap<u64, (String, u32)>,
    /// Committed transfers, kept until the payee's group has finished them.
    pub(crate) committed: BTreeSet<u64>,
    /// Prepared credits, keyed by the transfer number from the payer's group. With more than two groups, the
    /// key must also identify the payer's group.
    pub(crate) incoming: BTreeMap<u64, (String, u32)>,
    pub(crate) last_number: u64,
}

/// The steps of a transfer, in order. A positive reply is the transfer number, and a negative one is `None`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Sent to the payer's group. Debits the account and assigns a transfer number.
    Begin { from: String, amount: u32 },
    /// Sent to the payee's group, which promises to accept the money.
    Prepare { number: u64, to: String, amount: u32 },
    /// Sent to the payer's group. Commits the transfer, or aborts and refunds it. The first decision wins,
    /// and the reply indicates whether the transfer committed.
    Decide { number: u64, commit: bool },
    /// Sent to the payee's group. Applies the decision.
    Finish { number: u64, commit: bool },
    /// Sent to the payer's group after `Finish`. Deletes the decision record.
    Forget { number: u64 },
}

/// Lists a group's pending transfers by number.
#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Outgoing,
    Incoming,
}

impl Replicated for Bank {
    type Command = Command;
    type Reply = Option<u64>;
    type Query = Query;
    type Answer = Vec<u64>;

    fn apply(&mut self, command: Command) -> Option<u64> {
        match command {
            Command::Begin { from, amount } => {
                let balance = self.accounts.get_mut(&from)?;
                *balance = balance.checked_sub(amount.into())?;
                self.last_number += 1;
                self.outgoing.insert(self.last_number, (from, amount));
                Some(self.last_number)
            }
            Command::Prepare { number, to, amount } => {
                self.accounts.get(&to)?;
                self.incoming.insert(number, (to, amount));
                Some(number)
            }
            Command::Decide { number, commit } => {
                match self.outgoing.remove(&number) {
                    Some(_) if commit => {
                        self.committed.insert(number);
                    }
                    Some((from, amount)) => *self.accounts.entry(from).or_default() += u64::from(amount),
                    None => {} // Already decided.
                }
                self.committed.get(&number).copied()
            }
            Command::Finish { number, commit } => {
                let (to, amount) = self.incoming.remove(&number)?;
                if !commit {
                    return None;
                }
                *self.accounts.entry(to).or_default() += u64::from(amount);
                Some(number)
            }
            Command::Forget { number } => self.committed.take(&number),
        }
    }

    fn query(&self, query: Query) -> Vec<u64> {
        match query {
            Query::Outgoing => self.outgoing.keys().chain(&self.committed).copied().collect(),
            Query::Incoming => self.incoming.keys().copied().collect(),
        }
    }
}

/// Sends a command to the payer's group (0) or the payee's (1). Must never apply a command twice, which
/// [`GroupApi::call`] guarantees.
type Call<'a, E> = &'a dyn Fn(usize, Command) -> Result<Option<u64>, E>;

/// Transfers money and returns whether the transfer committed. On error, the outcome is unknown until
/// [`sweep`] resolves the transfer.
pub(crate) fn transfer<E>(call: Call<'_, E>, from: &str, to: &str, amount: u32) -> Result<bool, E> {
    let Some(number) = call(0, Command::Begin { from: from.into(), amount })? else { return Ok(false) };
    let is_prepared = call(1, Command::Prepare { number, to: to.into(), amount })?.is_some();
    settle(call, number, is_prepared)
}

/// Resolves a transfer. Only the client that started it may set `commit`. Others abort it, unless it is
/// already committed.
pub(crate) fn settle<E>(call: Call<'_, E>, number: u64, commit: bool) -> Result<bool, E> {
    let commit = call(0, Command::Decide { number, commit })?.is_some();
    call(1, Command::Finish { number, commit })?;
    call(0, Command::Forget { number })?;
    Ok(commit)
}

/// Resolves transfers that have been pending since the previous sweep, because their clients probably
/// crashed. Call this every few seconds on every server, for both directions, passing the previous result as
/// `earlier`. A client that is merely slow may have its transfer aborted.
pub(crate) fn sweep(groups: &[impl GroupApi<Bank>; 2], earlier: &[u64]) -> Result<Vec<u64>, CallError> {
    let paid = groups[0].query(Query::Outgoing)?;
    let received = groups[1].query(Query::Incoming)?;
    let in_flight = [paid, received].concat();
    for number in in_flight.iter().filter(|number| earlier.contains(number)) {
        settle(&|group, command| groups[group].call(command), *number, false)?;
    }
    Ok(in_flight)
}
