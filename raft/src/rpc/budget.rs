//! Limits the memory that the requests and the replies of clients use, for each connection and for the server.
//!
//! A server has one [`Budget`] for requests, and one for replies. With a single one, requests could fill it, and then none
//! of them could be answered. Each connection has an [`Account`] with both, which may take more bytes in two cases:
//!
//! - It stays within [`GUARANTEED_BYTES`]. So small requests, such as those for the status, never wait for other
//!   connections.
//! - The budget is not used up, and the account holds at most an eighth of what is free. So the share of a connection
//!   shrinks as the budget fills (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches").
//!
//! The size of the new message does not matter in the second case, so a message of any size passes any budget. In return, a
//! budget may be exceeded by one message. While it is used up, the accounts that hold nearly nothing wait in line.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
};

use crate::{
    env::sync::{Mutex, MutexGuard},
    runtime::{Completion, Outcome, Ticket},
};

/// The bytes that each account may hold besides the budget.
const GUARANTEED_BYTES: usize = 16 << 10;

/// An account may take more while it holds at most the free bytes divided by this.
const SHARE_DIVISOR: usize = 8;

/// The bytes that all connections together may hold.
pub(super) struct Budget {
    pub(super) max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The bytes that the accounts hold beyond their guarantees.
    used: usize,
    /// The charges that wait in line, each with the size that it needs. Empty unless the budget is used up.
    waiting: VecDeque<(Charge, usize, Completion<Charge>)>,
}

/// The bytes that one connection holds of one budget.
pub(super) struct Account {
    budget: Arc<Budget>,
    /// Changed only while the budget is locked.
    held: AtomicUsize,
}

/// Bytes that an account holds until this is dropped.
pub(super) struct Charge {
    account: Arc<Account>,
    bytes: usize,
}

/// Obtains charges, and keeps its place in line between two attempts.
#[derive(Default)]
pub(super) struct Reservation(Option<Ticket<Charge>>);

impl Budget {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max: max.max(1), state: Mutex::default() })
    }

    /// Returns the bytes that the accounts hold beyond their guarantees.
    pub(super) fn used(&self) -> usize {
        self.state.lock().used
    }

    pub(super) fn account(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account { budget: Arc::clone(self), held: AtomicUsize::new(0) })
    }

    /// Returns how many bytes must be freed so that a quarter of the budget is free. `None` unless a connection waits in line.
    pub(super) fn shortage(&self) -> Option<usize> {
        let state = self.state.lock();
        let is_awaited = state.waiting.iter().any(|(.., completion)| !completion.is_abandoned());
        is_awaited.then(|| state.used.saturating_sub(self.max - self.max / 4))
    }

    /// Passes free bytes to the charges that wait in line.
    fn grant<'a>(&'a self, mut state: MutexGuard<'a, State>) {
        while state.used < self.max
            && let Some((mut charge, bytes, completion)) = state.waiting.pop_front()
        {
            // The account may have got another charge meanwhile. It then tries again.
            if !completion.is_abandoned() && charge.fits(&state, bytes) {
                charge.set(&mut state, bytes);
            }
            // If the connection has just been closed, this drops the charge, which needs the lock.
            drop(state);
            completion.complete(Outcome::Applied(charge));
            state = self.state.lock();
        }
    }
}

impl Account {
    pub(super) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns whether the account holds more than is guaranteed.
    pub(super) fn uses_budget(&self) -> bool {
        self.held() > GUARANTEED_BYTES
    }

    /// Returns a charge of zero bytes.
    pub(super) fn charge(self: &Arc<Self>) -> Charge {
        Charge { account: Arc::clone(self), bytes: 0 }
    }
}

impl Charge {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows to `bytes` if the account may take them. Returns whether the charge has at least that size.
    pub(super) fn try_grow(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes {
            let account = Arc::clone(&self.account);
            let mut state = account.budget.state.lock();
            if self.fits(&state, bytes) {
                self.set(&mut state, bytes);
            }
        }
        self.bytes >= bytes
    }

    /// Grows to `bytes` in any case, because the memory is in use already.
    pub(super) fn grow(&mut self, bytes: usize) {
        if bytes > self.bytes {
            let account = Arc::clone(&self.account);
            self.set(&mut account.budget.state.lock(), bytes);
        }
    }

    /// Returns whether the account could take `bytes` instead of this charge.
    fn fits(&self, state: &State, bytes: usize) -> bool {
        let (held, max) = (self.account.held(), self.account.budget.max);
        let others = held - self.bytes;
        let free = max.saturating_sub(state.used - beyond_guarantee(held) + beyond_guarantee(others));
        others + bytes <= GUARANTEED_BYTES || (free > 0 && beyond_guarantee(others) <= free / SHARE_DIVISOR)
    }

    fn set(&mut self, state: &mut State, bytes: usize) {
        let before = self.account.held();
        let after = before - self.bytes + bytes;
        self.account.held.store(after, Ordering::Relaxed);
        state.used = state.used - beyond_guarantee(before) + beyond_guarantee(after);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            let account = Arc::clone(&self.account);
            let mut state = account.budget.state.lock();
            self.set(&mut state, 0);
            account.budget.grant(state);
        }
    }
}

impl Reservation {
    /// Returns a charge of at least `bytes`, if the account may take them. Otherwise try again when `waker` is called, when
    /// the account has released bytes, and in the next tick.
    pub(super) fn poll(&mut self, account: &Arc<Account>, bytes: usize, waker: &Waker) -> Option<Charge> {
        loop {
            let context = &mut Context::from_waker(waker);
            let granted = self.0.as_mut().map(|ticket| Pin::new(ticket).poll(context));
            let mut charge = match granted {
                Some(Poll::Pending) if bytes > GUARANTEED_BYTES => return None,
                Some(Poll::Ready(Outcome::Applied(charge))) => charge,
                Some(Poll::Pending | Poll::Ready(_)) | None => account.charge(),
            };
            self.0 = None;
            if charge.try_grow(bytes) {
                return Some(charge);
            }
            drop(charge);
            // In these cases the account waits for its own bytes.
            if bytes <= GUARANTEED_BYTES || account.uses_budget() {
                return None;
            }
            let (completion, ticket) = Completion::ticket();
            let mut state = account.budget.state.lock();
            state.waiting.retain(|(.., completion)| !completion.is_abandoned());
            state.waiting.push_back((account.charge(), bytes, completion));
            // Another thread may have released bytes meanwhile.
            account.budget.grant(state);
            self.0 = Some(ticket);
        }
    }
}

const fn beyond_guarantee(held: usize) -> usize {
    held.saturating_sub(GUARANTEED_BYTES)
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const MIB: usize = 1 << 20;

    fn take(account: &Arc<Account>, bytes: usize) -> Option<Charge> {
        Reservation::default().poll(account, bytes, Waker::noop())
    }

    #[test]
    fn each_greedy_connection_gets_a_part_of_what_is_left_and_all_stay_within_the_budget() {
        let budget = Budget::new(128 * MIB);
        let take_all = |_| {
            let account = budget.account();
            iter::from_fn(|| take(&account, MIB)).collect::<Vec<_>>()
        };
        let charges: Vec<_> = (0..100).map(take_all).collect();
        assert_eq!((charges[0].len(), charges[99].len()), (15, 0));
        assert!((128 * MIB..129 * MIB).contains(&budget.used()));
        assert!(take(&budget.account(), GUARANTEED_BYTES).is_some());
        drop(charges);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn freed_bytes_go_to_the_connection_that_has_waited_longest() {
        let budget = Budget::new(MIB / 2);
        let accounts = [(); 3].map(|()| budget.account());
        let mut places = [(); 3].map(|()| Reservation::default());
        let mut poll = |at: usize| places[at].poll(&accounts[at], MIB, Waker::noop());
        let first = poll(0);
        assert!(first.is_some() && budget.shortage().is_none());
        assert!(poll(1).is_none() && poll(2).is_none() && budget.shortage().is_some());
        drop(first);
        assert!(poll(0).is_none() && poll(2).is_none());
        assert!(poll(1).is_some());
        assert!(poll(0).is_none() && poll(2).is_some());
    }
}
