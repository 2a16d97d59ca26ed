//! The model: a register that supports read, write and compare-and-swap.

use linearizability::Model;

use super::values::ValueId;

/// One operation on one key, as its client saw it.
pub(crate) type Operation = linearizability::Operation<Action>;

/// An operation with its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    /// A read and its result. `None` means that the key did not exist.
    Read(Option<ValueId>),
    Write(ValueId),
    /// A compare-and-swap that replaced `from` with `to`.
    Cas {
        /// The old value.
        from: ValueId,
        /// The new value.
        to: ValueId,
    },
}

/// The state of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Register(pub(super) Option<ValueId>);

impl Register {
    /// A key that was never written.
    pub(crate) const MISSING: Self = Self(None);

    /// Returns a register that holds `value`.
    #[must_use]
    pub(crate) const fn holding(value: ValueId) -> Self {
        Self(Some(value))
    }
}

impl Model for Register {
    type State = Self;
    type Action = Action;

    fn step(state: &Self, action: &Action) -> Option<Self> {
        match *action {
            // A store may report a missing key as null, like Jepsen's register.
            Action::Read(Some(ValueId::NULL)) if state.0.is_none() => Some(*state),
            Action::Read(seen) => (seen == state.0).then_some(*state),
            Action::Write(value) => Some(Self::holding(value)),
            Action::Cas { from, to } => (state.0 == Some(from)).then_some(Self::holding(to)),
        }
    }

    fn is_read(action: &Action) -> bool {
        matches!(action, Action::Read(_))
    }

    fn overwrites(action: &Action) -> bool {
        matches!(action, Action::Write(_))
    }
}

/// A map of registers. Each action is paired with its register's key.
pub(super) struct Store;

impl Model for Store {
    type State = Register;
    type Action = (u32, Action);

    fn step(state: &Register, (_, action): &(u32, Action)) -> Option<Register> {
        Register::step(state, action)
    }

    fn is_read((_, action): &(u32, Action)) -> bool {
        Register::is_read(action)
    }

    fn overwrites((_, action): &(u32, Action)) -> bool {
        Register::overwrites(action)
    }
}
