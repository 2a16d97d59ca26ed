//! Runs code with blocking calls in a simulation, in which a thread cannot block.

use std::cell::{Cell, RefCell};

use quorate::client::CallError;

/// Runs `code` from its beginning with the answers that are known so far. Returns its result, or the first
/// question without an answer. When that answer is known, call this function again.
///
/// `code` must be deterministic, and must return when a question fails.
///
/// # Errors
/// The first question without an answer.
pub fn replay<Q, A: Clone, T>(
    answers: &[Result<A, CallError>],
    code: impl FnOnce(&dyn Fn(Q) -> Result<A, CallError>) -> T,
) -> Result<T, Q> {
    let answers = RefCell::new(answers.iter());
    let unanswered = Cell::new(None);
    let result = code(&|question| {
        let answer = answers.borrow_mut().next().cloned();
        answer.unwrap_or_else(|| {
            unanswered.set(Some(question));
            Err(CallError::TimedOut)
        })
    });
    unanswered.take().map_or(Ok(result), Err)
}
