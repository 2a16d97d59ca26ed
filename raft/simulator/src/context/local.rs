//! Variables that last for one simulation.
//!
//! All simulated threads are coroutines of one OS thread, so they share its thread-local storage.

use std::{
    any::{Any, TypeId},
    cell::RefCell,
    collections::BTreeMap,
    rc::Rc,
};

thread_local! {
    static VALUES: RefCell<BTreeMap<TypeId, Rc<dyn Any>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns the running simulation's only value of type `T`, which starts as the default.
///
/// A mechanism whose parts run on different simulated threads keeps its state in a type of its own. A thread must not
/// block while it borrows the value.
pub fn local<T: Default + 'static>() -> Rc<RefCell<T>> {
    let value = VALUES.with_borrow_mut(|values| {
        Rc::clone(values.entry(TypeId::of::<T>()).or_insert_with(|| Rc::<RefCell<T>>::default()))
    });
    #[expect(clippy::expect_used, reason = "each value is stored under its own type")]
    value.downcast().expect("the value has the type of its key")
}

/// Drops all values.
pub(super) fn reset() {
    VALUES.take();
}
