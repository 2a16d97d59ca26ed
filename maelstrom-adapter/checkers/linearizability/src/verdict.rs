//! Check results and their formatting.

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

/// A linearizability violation: the first response that no linearization explains.
///
/// `Display` and `Debug` both show the response and the operations leading up to it.
pub struct NotLinearizable<M: Model> {
    /// The history up to the offending response, sorted by invocation time. The history was linearizable at
    /// every earlier time. Operations still in flight are pending, and pending reads are omitted.
    pub operations: Vec<Operation<M::Action>>,
    /// The operation that returned the offending response.
    pub unexplained: Operation<M::Action>,
    /// The object's state when the operation should take effect, in one linearization of all earlier
    /// responses. Other linearizations may produce other states, but the response is invalid in all of them.
    pub state: M::State,
}

/// The maximum number of operations listed in the error message.
const LISTED: usize = 12;

impl<M: Model> Display for NotLinearizable<M> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self { operations, unexplained, state } = self;
        writeln!(f, "not linearizable: no order of operations explains this response:")?;
        show(f, unexplained)?;
        writeln!(f, "\nAfter one linearization of all earlier responses, the state is {state:?}.")?;
        let left_out = operations.len().saturating_sub(LISTED);
        if left_out == 0 {
            write!(f, "All operations up to that response:")?;
        } else {
            write!(f, "Last operations up to that response ({left_out} earlier ones omitted):")?;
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
