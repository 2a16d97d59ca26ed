//! The simulated clients of the bank, and the invariant that the simulator checks.

use std::{borrow::Borrow, collections::BTreeMap, time::Duration};

use quorate::Replicated;
use quorate_simulator::{
    Random,
    typed::{Done, Step, TypedWorkload},
};

use crate::bank::{ACCOUNTS, Bank, Cheque, Command};

/// Clients that move money between accounts. `B` is the bank, or a bank with a bug.
pub(crate) struct Clients<B> {
    bank: B,
    /// The cheque that each client holds, if it has one.
    cheques: BTreeMap<usize, Cheque>,
}

impl<B> Clients<B> {
    pub(crate) fn of(bank: B) -> Self {
        Self { bank, cheques: BTreeMap::new() }
    }
}

impl<B: Replicated<Command = Command, Reply = Option<Cheque>> + Borrow<Bank>> TypedWorkload for Clients<B> {
    type State = B;

    fn state(&self) -> B {
        self.bank.clone()
    }

    fn next(&mut self, client: usize, _now: Duration, random: &mut Random) -> Step<Command> {
        let account = random.index(ACCOUNTS);
        Step::Call(match self.cheques.get(&client) {
            Some(cheque) => Command::Cash { cheque: *cheque, account },
            None => Command::Write { account, amount: 1 + random.below(50) },
        })
    }

    fn on_done(&mut self, done: Done<B>) {
        match done.result {
            Ok(Some(cheque)) => {
                self.cheques.insert(done.client, cheque);
            }
            Ok(None) => {
                self.cheques.remove(&done.client);
            }
            // The client does not know whether the cheque was cashed. It tries again, which must have no
            // effect if it was.
            Err(_) => {}
        }
    }

    /// The simulator calls this for the state of each server after every change.
    fn check(&self, bank: &B) -> Result<(), String> {
        let total = bank.borrow().total();
        let before = Bank::new().total();
        if total == before { Ok(()) } else { Err(format!("there is {total} in all, and there was {before}")) }
    }
}
