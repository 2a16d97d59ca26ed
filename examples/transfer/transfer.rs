//! Moves money between accounts in two groups: either both accounts change, or neither does.
//!
//! **The hard part:** a command only changes one group, and a program can crash between two commands. If it
//! first takes the money from one account and then adds it to the other, a crash in between loses the money.
//! Here, both groups first promise to do their part, and then one command decides (two-phase commit). The
//! decision is replicated, so any other program can read it, and finish the transfer of a program that has
//! crashed. The payer's group stores the decision, because a third group would need one more command for each
//! transfer.
//!
//! A backup shows both groups at one instant, so [`sweep`] also ends the transfers in a restored cluster. But
//! a program must not continue its transfer there, because the decision that it knows may be lost. So use the
//! handles of a server, or a client with `follow_restores(false)`.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{GroupApi, Replicated, client::CallError};
use serde::{Deserialize, Serialize};

/// The accounts of one group, and its part in unfinished transfers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Bank {
    pub(crate) accounts: BTreeMap<String, u64>,
    /// Money that was taken from an account. It is returned if the transfer is aborted.
    pub(crate) outgoing: BTreeMap<u64, (String, u32)>,
    /// The transfers that were committed.
    pub(crate) committed: BTreeSet<u64>,
    /// Money that this group has promised to accept, by the transfer's number in the payer's group. With more
    /// than two groups, the key must name the payer's group, too.
    pub(crate) incoming: BTreeMap<u64, (String, u32)>,
    pub(crate) last_number: u64,
}

/// The steps of a transfer, in order. The reply is the number of the transfer for yes, and `None` for no.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    /// To the payer's group: takes the money from the account, and gives the transfer a number.
    Begin { from: String, amount: u32 },
    /// To the payee's group: promises to accept the money.
    Prepare { number: u64, to: String, amount: u32 },
    /// To the payer's group: commits the transfer, or aborts it and returns the money. Only the first
    /// decision has an effect. The reply says whether that was to commit.
    Decide { number: u64, commit: bool },
    /// To the payee's group: carries out the decision.
    Finish { number: u64, commit: bool },
    /// To the payer's group: the payee's group has finished, so the decision can be deleted.
    Forget { number: u64 },
}

/// Lists the numbers of a group's unfinished transfers.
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
                    None => {} // It was decided earlier.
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

/// Sends a command to the payer's group (0) or the payee's (1). It must take effect only once, as with
/// [`GroupApi::call`].
type Call<'a, E> = &'a dyn Fn(usize, Command) -> Result<Option<u64>, E>;

/// Moves money, and returns whether the transfer was committed. After an error, the result is not known yet,
/// and [`sweep`] ends the transfer.
pub(crate) fn transfer<E>(call: Call<'_, E>, from: &str, to: &str, amount: u32) -> Result<bool, E> {
    let Some(number) = call(0, Command::Begin { from: from.into(), amount })? else { return Ok(false) };
    let is_promised = call(1, Command::Prepare { number, to: to.into(), amount })?.is_some();
    settle(call, number, is_promised)
}

/// Ends a transfer. Only the program that has begun it may `commit`. Others abort it, unless it is already
/// committed.
pub(crate) fn settle<E>(call: Call<'_, E>, number: u64, commit: bool) -> Result<bool, E> {
    let commit = call(0, Command::Decide { number, commit })?.is_some();
    call(1, Command::Finish { number, commit })?;
    call(0, Command::Forget { number })?;
    Ok(commit)
}

/// Ends the transfers that were already unfinished in the last call (`earlier`), because the programs that
/// began them have probably crashed. Call this every few seconds on every server, for both directions, each
/// time with the last result. If a program is only slow, its transfer may be aborted.
pub(crate) fn sweep(groups: &[impl GroupApi<Bank>; 2], earlier: &[u64]) -> Result<Vec<u64>, CallError> {
    let paid = groups[0].query(Query::Outgoing)?;
    let received = groups[1].query(Query::Incoming)?;
    let under_way = [paid, received].concat();
    for number in under_way.iter().filter(|number| earlier.contains(number)) {
        settle(&|group, command| groups[group].call(command), *number, false)?;
    }
    Ok(under_way)
}
