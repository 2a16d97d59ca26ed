//! Exports a state for a backup, and defers its encoding. The commands of all groups are paused while a backup starts
//! its exports, so starting one must be quick.
//!
//! An export clones the state. A small state is then encoded when the export is written, or just before the state
//! next changes, whichever comes first. Only in the second case does the encoding wait in memory, and count against
//! the backup's [`EncodingBudget`]. Idle groups therefore spend none of it. If the change also alters a clone of the
//! state, clones cannot be relied on, so the budget no longer applies to states of that type.
//!
//! Once the budget is spent, the state is only hashed before it changes. The export later writes the clone, and fails
//! if the clone no longer has that hash. After such a failure, each export of this state encodes it at once, so the
//! next backup does not fail in the same way.

use std::{
    cell::{Cell, RefCell},
    io::{self, Read},
    sync::{Arc, Weak},
};

use quorate_consensus::WriteSnapshotFn;
use quorate_node::internals::EncodingBudget;
use slog::Logger;

use super::{CloneCheck, Kept, Slot, Witness};
use crate::Replicated;

/// The first command after an export is checked for shared data, and so are this many other changes before it.
const CHECKED_CHANGES: u64 = 2;

/// A state that cannot change without its pending exports noticing.
pub struct Exportable<R> {
    state: R,
    check: CloneCheck,
    pending: RefCell<Vec<Pending<R>>>,
    /// The number of changes other than commands since the last export.
    changes: Cell<u64>,
}

/// An export that may need to see the next change.
struct Pending<R> {
    /// Gone once the export has been written and dropped.
    slot: Weak<Slot<R>>,
    budget: EncodingBudget,
}

impl<R: Replicated> Exportable<R> {
    /// Wraps `state`.
    pub fn new(state: R) -> Self {
        Self { state, check: CloneCheck::default(), pending: RefCell::default(), changes: Cell::new(0) }
    }

    /// Reports shared data to `logger`.
    pub fn setup(&mut self, logger: &Logger) {
        self.check = CloneCheck::new(logger);
    }

    /// Returns the state.
    pub const fn get(&self) -> &R {
        &self.state
    }

    /// Applies a command.
    #[inline]
    pub fn apply(&mut self, command: R::Command) -> R::Reply {
        let witness = if self.fill_slots() { Witness::of(&self.state) } else { None };
        let reply = self.check.run(&mut self.state, |state| state.apply(command));
        self.examine(witness);
        self.pending.get_mut().clear();
        reply
    }

    /// Changes the state other than by a command.
    #[inline]
    pub fn change(&mut self, change: impl FnOnce(&mut R)) {
        self.changes.update(|changes| changes + 1);
        let is_checked = self.fill_slots() && self.changes.get() <= CHECKED_CHANGES;
        let witness = if is_checked { Witness::of(&self.state) } else { None };
        change(&mut self.state);
        self.examine(witness);
    }

    /// Fills the slots of the pending exports. Returns whether any of them has encoded this state.
    fn fill_slots(&mut self) -> bool {
        let pending = self.pending.get_mut();
        pending.retain(|export| {
            let Some(slot) = export.slot.upgrade() else { return false };
            matches!(self.check.fill(&slot, &self.state, &export.budget), Kept::Encoded(_))
        });
        !pending.is_empty()
    }

    /// Lifts the budgets of the pending exports if the last change has reached the clone of `witness`.
    fn examine(&mut self, witness: Option<Witness<R>>) {
        if witness.is_some_and(Witness::has_changed) {
            self.check.on_shared_data::<R>();
            for export in self.pending.get_mut().drain(..) {
                export.budget.exempt::<R>();
            }
        }
    }

    /// Returns a function that writes the current state. A small state is encoded at once.
    pub fn snapshot(&self) -> WriteSnapshotFn {
        self.check.snapshot(&self.state)
    }

    /// Like [`snapshot`](Self::snapshot), but a small state is encoded only before it changes, and if `budget` allows.
    pub fn export(&self, budget: &EncodingBudget) -> WriteSnapshotFn {
        if self.check.has_found_shared_data() {
            budget.exempt::<R>();
            return self.snapshot();
        }
        let slot = Arc::default();
        let mut pending = self.pending.borrow_mut();
        pending.retain(|export| export.slot.strong_count() > 0);
        pending.push(Pending { slot: Arc::downgrade(&slot), budget: budget.clone() });
        self.changes.set(0);
        self.check.write_later(&self.state, slot)
    }

    /// Replaces the state with a snapshot.
    ///
    /// # Errors
    /// The same as for [`read_state`](crate::encoding::read_state).
    pub fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.state = self.check.restore(snapshot)?;
        // Their clones are of the old state, which no command can reach any more.
        self.pending.get_mut().clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering::Relaxed},
        time::Duration,
    };

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{clone_check::SHARED_DATA, decode, encode};

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(from = "u64", into = "u64")]
    struct Shared(Arc<AtomicU64>);

    impl From<u64> for Shared {
        fn from(number: u64) -> Self {
            Self(Arc::new(number.into()))
        }
    }

    impl From<Shared> for u64 {
        fn from(shared: Shared) -> Self {
            shared.0.load(Relaxed)
        }
    }

    /// Too large for the check of the first commands, and longer than a sample.
    #[derive(Clone, Serialize, Deserialize)]
    struct Counters(Vec<Shared>);

    const LAST: usize = 39_999;

    impl Replicated for Counters {
        /// The counter to increment, if any.
        type Command = Option<usize>;
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, counter: Option<usize>) {
            if let Some(counter) = counter {
                self.0[counter].0.fetch_add(1, Relaxed);
            }
        }

        fn advance_time(&mut self, passed: Duration) {
            self.0[LAST].0.fetch_add(passed.as_secs(), Relaxed);
        }

        fn query(&self, (): ()) {}
    }

    fn counters() -> Exportable<Counters> {
        let mut state = Exportable::new(Counters((0..=LAST).map(|_| Shared::default()).collect()));
        state.setup(&quorate_env::logging::discard());
        state
    }

    /// Room for only the first state that is encoded.
    fn tight_budget() -> EncodingBudget {
        EncodingBudget::new(1)
    }

    fn sum(write: &WriteSnapshotFn) -> io::Result<u64> {
        let mut bytes = Vec::new();
        write(&mut bytes)?;
        Ok(decode::<Vec<u64>>(&bytes).unwrap().iter().sum())
    }

    #[test]
    fn idle_states_spend_no_budget_and_shared_data_exempts_its_type() {
        let budget = tight_budget();
        let mut groups = [(); 4].map(|()| counters());
        let writes = groups.each_ref().map(|group| group.export(&budget));
        for group in &mut groups[1..] {
            for _ in 0..10 {
                group.change(|state| state.advance_time(Duration::ZERO));
            }
            group.apply(Some(LAST));
        }
        assert_eq!(writes.map(|write| sum(&write).unwrap()), [0; 4]);
    }

    #[test]
    fn timer_that_changes_shared_data_exempts_its_type_whatever_other_types_have_spent() {
        let budget = tight_budget();
        budget.spend::<u8>(1);
        let mut groups = [(); 3].map(|()| counters());
        let writes = groups.each_ref().map(|group| group.export(&budget));
        for group in &mut groups {
            group.change(|state| state.advance_time(Duration::from_secs(1)));
        }
        assert_eq!(writes.map(|write| sum(&write).unwrap()), [0; 3]);
        assert!(!budget.has_room::<u8>());
    }

    #[test]
    fn export_beyond_the_budget_succeeds_if_its_clone_is_unchanged() {
        let mut state = counters();
        let write = state.export(&EncodingBudget::new(0));
        state.apply(None);
        assert_eq!(sum(&write).unwrap(), 0);
    }

    #[test]
    fn data_that_is_known_to_be_shared_exempts_its_type() {
        let [mut known, mut unchanged, mut last] = [(); 3].map(|()| counters());
        let earlier = known.export(&tight_budget());
        known.apply(Some(LAST));
        drop(earlier);
        let budget = tight_budget();
        let writes = [&known, &unchanged, &last].map(|group| group.export(&budget));
        unchanged.apply(None);
        last.apply(Some(LAST));
        assert_eq!(writes.map(|write| sum(&write).unwrap()), [1, 0, 0]);
    }

    #[test]
    fn concurrent_exports_include_no_later_time_command_or_snapshot() {
        let mut state = counters();
        let first = state.export(&tight_budget());
        state.change(|state| state.advance_time(Duration::from_secs(1)));
        let second = state.export(&tight_budget());
        state.restore(&mut &encode(&[7_u64]).unwrap()[..]).unwrap();
        state.apply(None);
        let third = state.export(&tight_budget());
        state.apply(Some(0));
        assert_eq!([first, second, third].map(|write| sum(&write).unwrap()), [0, 1, 7]);
    }

    #[test]
    fn export_beyond_the_budget_finds_shared_data_and_is_exact_from_then_on() {
        let mut state = counters();
        let mut export_before_a_command = || {
            let write = state.export(&EncodingBudget::new(0));
            state.apply(None);
            state.apply(Some(LAST));
            sum(&write)
        };
        assert!(export_before_a_command().unwrap_err().to_string().contains(SHARED_DATA));
        assert_eq!(export_before_a_command().unwrap(), 1);
    }
}
