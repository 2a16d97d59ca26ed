//! The memory budget of client connections.
//!
//! Each connection has an [`Account`] that tracks the size of its requests and unsent replies,
//! and a shared counter tracks the total. No requests are read while the total exceeds half the limit, which
//! leaves room for replies. Above the limit, reads are rejected as busy. A command that is already in the log
//! cannot be rejected, so its reply is dropped and the client fetches the copy cached in its session. The
//! checks ignore the size of the new message, so that even a message larger than the limit can get through.
//! Each connection also gets [`GUARANTEED_BYTES`] outside the limit, so one with only small messages never
//! waits for memory.
//!
//! Busy connections reuse memory as soon as they free it, so the total may never drop below half the limit.
//! Connections that hold no more than their guarantee therefore take turns, in FIFO order, to read one
//! large request regardless of the total. A turn lasts until that request completes, which keeps the total bounded.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use crate::env::sync::Mutex;

/// The per-connection allowance that does not count toward the total.
pub(super) const GUARANTEED_BYTES: usize = 16 << 10;

/// The server stops reading from a connection that holds more bytes than this. Above twice this amount, the
/// connection's read requests are rejected.
pub(super) const CONNECTION_BYTES_MAX: usize = 16 << 20;

/// The memory that all connections hold, and its limit.
#[derive(Default)]
pub(crate) struct MemoryBudget {
    pub(super) max_bytes: usize,
    bytes: Arc<AtomicUsize>,
    /// The connections that wait for memory, oldest first. The first may exceed the limit.
    turns: Mutex<VecDeque<Weak<()>>>,
}

/// Tracks the bytes that a connection holds, or the commands or reads that a lane has in flight.
pub(crate) struct Account {
    held: Mutex<usize>,
    /// The shared total across accounts, excluding each account's `free` allowance.
    total: Arc<AtomicUsize>,
    free: usize,
    /// Set when a reply does not fit, and cleared when a later read finds room.
    pub(super) has_lost_reply: AtomicBool,
}

/// An amount charged to an account, released on drop.
pub(crate) struct Charge {
    pub(super) account: Arc<Account>,
    /// Changed only through [`set`](Self::set).
    pub(crate) amount: usize,
    /// Set if the request was admitted above the limit. The next connection's turn starts when it completes.
    turn: Option<Turn>,
}

/// A place in [`MemoryBudget::turns`], which is given up on drop.
pub(crate) struct Turn(Arc<()>);

impl MemoryBudget {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    /// Returns the total that counts against the limit.
    pub(super) fn used(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Creates the memory account for a new connection.
    pub(crate) fn account(&self) -> Arc<Account> {
        Account::new(Arc::clone(&self.bytes), GUARANTEED_BYTES)
    }

    /// Returns the charge for a request of this size, if it may be read now. `turn` keeps the connection's
    /// place between calls.
    pub(crate) fn admit(
        &self,
        account: &Arc<Account>,
        bytes: usize,
        turn: &mut Option<Turn>,
    ) -> Option<Charge> {
        let held = account.held();
        if held + bytes <= GUARANTEED_BYTES || (held <= CONNECTION_BYTES_MAX && self.excess() == 0) {
            *turn = None;
            return Some(account.charge(bytes));
        }
        // A small request needs no turn, because it fits once the connection's earlier requests complete.
        if account.uses_total() || bytes <= GUARANTEED_BYTES {
            *turn = None;
            return None;
        }
        let own = turn.get_or_insert_with(|| self.new_turn());
        if !self.is_next(own) {
            return None;
        }
        let mut charge = account.charge(bytes);
        charge.turn = turn.take();
        Some(charge)
    }

    fn new_turn(&self) -> Turn {
        let turn = Arc::new(());
        self.turns.lock().push_back(Arc::downgrade(&turn));
        Turn(turn)
    }

    fn is_next(&self, turn: &Turn) -> bool {
        let turns = self.turns.lock();
        let first = turns.iter().find(|other| other.strong_count() > 0);
        first.is_some_and(|first| first.as_ptr() == Arc::as_ptr(&turn.0))
    }

    /// Returns how many bytes must be freed before further requests are read.
    pub(crate) fn excess(&self) -> usize {
        self.used().saturating_sub(self.max_bytes / 2)
    }

    /// Removes turns that were given up.
    pub(super) fn sweep(&self) {
        self.turns.lock().retain(|turn| turn.strong_count() > 0);
    }
}

impl Account {
    pub(super) fn new(total: Arc<AtomicUsize>, free: usize) -> Arc<Self> {
        Arc::new(Self { held: Mutex::new(0), total, free, has_lost_reply: AtomicBool::new(false) })
    }

    pub(crate) fn held(&self) -> usize {
        *self.held.lock()
    }

    /// Returns whether the account exceeds its guaranteed allowance.
    pub(crate) fn uses_total(&self) -> bool {
        self.held() > self.free
    }

    pub(crate) fn charge(self: &Arc<Self>, amount: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), amount: 0, turn: None };
        charge.set(amount);
        charge
    }
}

impl Charge {
    pub(crate) fn set(&mut self, amount: usize) {
        if amount == self.amount {
            return;
        }
        let Account { held, total, free, .. } = &*self.account;
        let mut held = held.lock();
        let before = held.saturating_sub(*free);
        *held = *held - self.amount + amount;
        // Adding a negative difference wraps around, which subtracts it.
        total.fetch_add(held.saturating_sub(*free).wrapping_sub(before), Ordering::Relaxed);
        self.amount = amount;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_stops_at_half_limit_except_for_small_requests() {
        let budget = MemoryBudget::new(2 << 20);
        let greedy = budget.account();
        let admit = |account, bytes| budget.admit(account, bytes, &mut None);
        let charges: Vec<_> = std::iter::from_fn(|| admit(&greedy, 100 << 10)).collect();
        assert_eq!(charges.len(), 11);
        let (first, modest) = (budget.account(), budget.account());
        let above_limit = admit(&first, 100 << 10);
        assert_eq!([1 << 10, 100 << 10].map(|bytes| admit(&modest, bytes).is_some()), [true, false]);
        drop((charges, above_limit));
        assert_eq!(budget.used(), 0);
    }

    /// For example, watches are reissued as soon as they return, so their memory is never seen to be free.
    #[test]
    fn waiting_connections_take_turns_while_memory_stays_in_use() {
        let budget = MemoryBudget::new(2 << 20);
        let _watches = budget.account().charge(2 << 20);
        let accounts = [(); 3].map(|()| budget.account());
        let mut turns = [None, None, None];
        let mut admit = |number: usize| budget.admit(&accounts[number], 100 << 10, &mut turns[number]);

        let first = admit(0).unwrap();
        assert!(admit(1).is_none() && admit(2).is_none());
        drop(first);
        assert!(admit(0).is_none() && admit(2).is_none(), "connection 1 has waited longer");
        drop(admit(1).unwrap());
        assert!(admit(0).is_none());
        drop(admit(2).unwrap());
        assert!(admit(0).is_some());
    }

    /// A watch would hold the turn for seconds.
    #[test]
    fn small_request_does_not_take_a_turn() {
        let budget = MemoryBudget::new(2 << 20);
        let _others = budget.account().charge(2 << 20);
        let watcher = budget.account();
        let _watches = watcher.charge(GUARANTEED_BYTES);
        let mut turn = None;
        assert!(budget.admit(&watcher, 2 << 10, &mut turn).is_none());
        assert!(budget.admit(&budget.account(), 100 << 10, &mut None).is_some());
    }
}
