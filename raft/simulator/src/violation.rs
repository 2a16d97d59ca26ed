//! Types that describe a violated guarantee.

use std::{fmt, panic::panic_any, time::Duration};

use quorate::{NodeId, admin::MAIN_GROUP, internals::env::group::describe_group};

/// A violated guarantee, including when and where it was detected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The name of the guarantee, for example `election safety` or `log matching`. Shrinking preserves it.
    pub guarantee: &'static str,
    /// A description of the observed behavior.
    pub message: String,
    /// The time since the start of the simulation.
    pub at: Duration,
    /// The group name: `main`, or `g1`, `g2` and so on for [named groups](crate::plan::Plan::groups).
    pub group: String,
    /// The server, if the violation is specific to one Raft node.
    pub node: Option<NodeId>,
}

impl Violation {
    /// The guarantee that is violated if the library or your state machine panics.
    pub const NO_PANIC: &str = "absence of panics";
    /// The guarantee that is violated if a workload or its state machine is not deterministic.
    pub const DETERMINISM: &str = "determinism";
    /// The guarantee that is violated if a database breaks a rule of
    /// [`OnDiskStateMachine`](quorate::state::OnDiskStateMachine).
    pub const DATABASE_CONTRACT: &str = "the contract of `OnDiskStateMachine`";
    /// After the last fault, the cluster must recover within a time limit.
    pub const RECOVERY: &str = "recovery after all faults";
    /// Replicas that have applied the same commands must have the same state and give the same replies.
    pub(crate) const EQUAL_STATES: &str = "equality of states";
}

/// A [`Violation`] without its time and location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokenGuarantee {
    pub(crate) guarantee: &'static str,
    pub(crate) message: String,
}

impl BrokenGuarantee {
    pub fn new(guarantee: &'static str, message: impl Into<String>) -> Self {
        Self { guarantee, message: message.into() }
    }

    /// Adds the time and location at which the violation was detected.
    pub(crate) fn seen(self, at: Duration, group: String, node: Option<NodeId>) -> Violation {
        Violation { guarantee: self.guarantee, message: self.message, at, group, node }
    }
}

/// Returns an error if the guarantee is violated.
pub fn ensure(
    is_kept: bool,
    guarantee: &'static str,
    message: impl FnOnce() -> String,
) -> Result<(), BrokenGuarantee> {
    if is_kept { Ok(()) } else { Err(BrokenGuarantee::new(guarantee, message())) }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is violated at {:.6} s", self.guarantee, self.at.as_secs_f64())?;
        if let Some(node) = self.node {
            write!(f, " on {node}")?;
        }
        if self.group != MAIN_GROUP {
            write!(f, " in {}", describe_group(&self.group))?;
        }
        write!(f, ": {}", self.message)
    }
}

/// Fails a test.
#[track_caller]
#[expect(clippy::panic, reason = "a test fails by panicking")]
pub fn fail(message: &str) -> ! {
    panic_any(message.to_owned())
}
