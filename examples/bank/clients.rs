//! The bank's client workload and the invariant that the simulator checks.

use std::borrow::Borrow;

use quorate::{GroupApi, Replicated, client::CallError};
use quorate_simulator::{
    Random,
    typed::{SimulatedClient, TaskResult, TypedWorkload},
};

use crate::bank::{ACCOUNTS, Bank, Cheque, Command, Query, Reply};

/// [`Bank`], or a variant with an injected bug.
pub(crate) trait AnyBank:
    Replicated<Command = Command, Reply = Reply, Query = Query, Answer = Option<Cheque>> + Borrow<Bank>
{
}

impl<B: Replicated<Command = Command, Reply = Reply, Query = Query, Answer = Option<Cheque>> + Borrow<Bank>>
    AnyBank for B
{
}

/// Moves money from one account to another. A real application would pass its `Client` to this function.
fn pay<B: AnyBank>(bank: &impl GroupApi<B>, from: usize, to: usize, amount: u64) -> Result<(), CallError> {
    let Reply::Cheque(cheque) = bank.call(Command::Write { account: from, amount })? else { return Ok(()) };
    // A failed call may still have cashed the cheque, so `Cash` must be idempotent for the retry to be safe.
    while bank.call(Command::Cash { cheque, account: to }).is_err() {}
    Ok(())
}

/// Cashes an outstanding cheque, such as one that was issued in a reply that got lost.
fn collect<B: AnyBank>(bank: &impl GroupApi<B>, account: usize) -> Result<(), CallError> {
    if let Some(cheque) = bank.query(Query::Oldest)? {
        bank.call(Command::Cash { cheque, account })?;
    }
    Ok(())
}

/// A workload that simulates the bank's customers.
pub(crate) struct Customers<B>(pub(crate) B);

impl<B: AnyBank> TypedWorkload for Customers<B> {
    type State = B;

    fn state(&self) -> B {
        self.0.clone()
    }

    fn run_client(&self, bank: &SimulatedClient<B>, random: &mut Random) -> TaskResult {
        let account = random.index(ACCOUNTS);
        if random.per_mille(200) {
            collect(bank, account)?;
        } else {
            pay(bank, account, random.index(ACCOUNTS), 1 + random.below(50))?;
        }
        Ok(())
    }

    /// Checks that the total is unchanged. The simulator calls this on each server's state after every
    /// change.
    fn check(&self, bank: &B) -> Result<(), String> {
        let total = bank.borrow().total();
        let before = Bank::new().total();
        if total == before { Ok(()) } else { Err(format!("total is {total}, expected {before}")) }
    }
}
