//! What the customers of the bank do, and the invariant that the simulator checks.

use std::borrow::Borrow;

use quorate::{GroupApi, Replicated, client::CallError};
use quorate_simulator::{
    Random,
    typed::{SimulatedClient, TaskResult, TypedWorkload},
};

use crate::bank::{ACCOUNTS, Bank, Cheque, Command, Query, Reply};

/// The bank, or a bank with a bug.
pub(crate) trait AnyBank:
    Replicated<Command = Command, Reply = Reply, Query = Query, Answer = Option<Cheque>> + Borrow<Bank>
{
}

impl<B: Replicated<Command = Command, Reply = Reply, Query = Query, Answer = Option<Cheque>> + Borrow<Bank>>
    AnyBank for B
{
}

/// Moves money from one account to another. A real program would pass its `Client` to this function.
fn pay<B: AnyBank>(bank: &impl GroupApi<B>, from: usize, to: usize, amount: u64) -> Result<(), CallError> {
    let Reply::Cheque(cheque) = bank.call(Command::Write { account: from, amount })? else { return Ok(()) };
    // After an error, the cheque may have been cashed. Then the next attempt must have no effect.
    while bank.call(Command::Cash { cheque, account: to }).is_err() {}
    Ok(())
}

/// Cashes a cheque that nobody has cashed yet, such as one whose reply was lost.
fn collect<B: AnyBank>(bank: &impl GroupApi<B>, account: usize) -> Result<(), CallError> {
    if let Some(cheque) = bank.query(Query::Oldest)? {
        bank.call(Command::Cash { cheque, account })?;
    }
    Ok(())
}

/// The customers of a bank.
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

    /// The simulator calls this for the state of each server after every change.
    fn check(&self, bank: &B) -> Result<(), String> {
        let total = bank.borrow().total();
        let before = Bank::new().total();
        if total == before { Ok(()) } else { Err(format!("there is {total} in all, and there was {before}")) }
    }
}
