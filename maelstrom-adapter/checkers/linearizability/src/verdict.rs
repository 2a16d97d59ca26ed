//! The result of a check, and its description.

use std::{
    error::Error,
    fmt::{self, Debug, Display, Formatter},
};

use super::{Model, Operation};

/// The result of [`check_within`](super::check_within) and [`check_by_key`](super::check_by_key).
#[derive(Debug)]
pub enum Verdict<M: Model> {
    /// The history is linearizable.
    Linearizable,
    /// The history is not linearizable.
    NotLinearizable(NotLinearizable<M>),
    /// A limit was reached before the search was complete.
    Unknown,
}

/// Why a history is not linearizable: the first answer that cannot be explained.
///
/// `Display` and `Debug` both show this answer, and list the latest operations before it.
pub struct NotLinearizable<M: Model> {
    /// The history up to that answer, ordered by the calls. At every earlier time it was linearizable.
    /// Operations that were not answered by then are pending. Pending reads are left out.
    pub operations: Vec<Operation<M::Action>>,
    /// The operation with that answer.
    pub unexplained: Operation<M::Action>,
    /// The state of the object when the operation should take effect, in one of the orders that explain all
    /// earlier answers. Other orders may lead to other states, but the answer is wrong in all of them.
    pub state: M::State,
}

/// The maximum number of operations in the description.
const LISTED: usize = 12;

impl<M: Model> Display for NotLinearizable<M> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { operations, unexplained, state } = self;
        writeln!(f, "not linearizable: no order of the operations explains this answer:")?;
        show(f, unexplained)?;
        writeln!(f, "\nIn an order that explains all earlier ones, the state is then {state:?}.")?;
        let left_out = operations.len().saturating_sub(LISTED);
        if left_out == 0 {
            write!(f, "All operations up to that answer:")?;
        } else {
            write!(f, "The latest operations up to that answer ({left_out} earlier ones are left out):")?;
        }
        for operation in &operations[left_out..] {
            writeln!(f)?;
            show(f, operation)?;
        }
        Ok(())
    }
}

fn show<A: Debug>(f: &mut Formatter<'_>, operation: &Operation<A>) -> fmt::Result {
    let Operation { client, call, answer, action } = operation;
    write!(f, "  client {client:<3} {:>12.6} s … ", call.as_secs_f64())?;
    match answer {
        Some(answer) => write!(f, "{:>12.6} s  {action:?}", answer.as_secs_f64()),
        None => write!(f, "{:<14}  {action:?}", "pending"),
    }
}

impl<M: Model> Debug for NotLinearizable<M> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl<M: Model> Error for NotLinearizable<M> {}
