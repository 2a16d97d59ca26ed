//! The calls to the user's state that an operator can skip: see [`failure`](crate::replica::failure).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A method that changes the user's state. For one entry of the log, they are called in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Method {
    BeginEpoch,
    AdvanceTime,
    BeginVersion,
    Apply,
}

/// The call of a method for the entry at `index` of the log. Every replica makes the same calls, in the order of this type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) index: u64,
    pub(crate) method: Method,
}

/// The decision to skip a call. It is valid only as the entry at index `at` of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Skip {
    pub(crate) call: Call,
    pub(crate) at: u64,
}

/// The methods that are not called until an operator resumes them. The library calls these two by itself, so it would
/// repeat a call that was skipped at once, and fail again.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Suspended {
    pub(crate) advance_time: bool,
    pub(crate) begin_version: bool,
}

impl Method {
    /// Returns the method whose name in the user's trait is `name`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::BeginEpoch, Self::AdvanceTime, Self::BeginVersion, Self::Apply]
            .into_iter()
            .find(|method| method.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::BeginEpoch => "begin_epoch",
            Self::AdvanceTime => "advance_time",
            Self::BeginVersion => "begin_version",
            Self::Apply => "apply",
        }
    }
}

impl Suspended {
    pub(crate) const fn contains(self, method: Method) -> bool {
        match method {
            Method::AdvanceTime => self.advance_time,
            Method::BeginVersion => self.begin_version,
            Method::BeginEpoch | Method::Apply => false,
        }
    }

    /// Suspends the method of a call that was skipped, if the library would call it again at once.
    pub(crate) fn on_skipped(&mut self, method: Method) {
        self.advance_time |= method == Method::AdvanceTime;
        self.begin_version |= method == Method::BeginVersion;
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` at index {}", self.method.name(), self.index)
    }
}
