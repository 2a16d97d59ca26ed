//! Hooks beyond [`StateMachine`](super::StateMachine) for `Server` and `Typed`. Both
//! use them to measure log time, and a server also uses them to **halt** a replica whose state machine has
//! failed.
//!
//! A node with a halted state machine skips committed entries but counts them as applied, so it keeps
//! replicating, voting and processing membership changes. It takes no snapshots, so the log retains the
//! entries for the next start.

use std::{any::TypeId, collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use slog::Logger;

use crate::{
    BoxError, Options, StartError, UnknownCommand,
    consensus::{Entry, WriteSnapshotFn},
    env::sync::Mutex,
    log_time::LogClock,
    status::failure::Failure,
};

/// The functions that check whether a state machine recognizes a command.
#[derive(Clone, Copy)]
pub struct Checks {
    /// See [`StateMachine::check`](super::StateMachine::check).
    pub new: fn(&Bytes) -> Result<(), UnknownCommand>,
    /// See [`StateMachine::check_forwarded`](super::StateMachine::check_forwarded).
    pub forwarded: fn(&Bytes) -> Result<(), UnknownCommand>,
}

/// Returns a number that is the same for all commands of one client.
pub(crate) type ClientOf = fn(&Bytes) -> u64;

/// The hooks through which `Typed` and `Server` measure log time. A wrapper around `Typed` names this trait to forward
/// [`StateMachine::extension`](super::StateMachine::extension).
///
/// Do not implement it or call its methods, which are hidden and may change in any release.
pub trait Extension {
    /// Called once, when the node starts.
    ///
    /// # Errors
    /// An error prevents the node from starting.
    #[doc(hidden)]
    fn setup(&mut self, options: &Options, logger: &Logger) -> Result<Setup, StartError>;

    /// Called with every entry, of any kind, before the state machine sees it. Returns `true` if the
    /// extension applied the entry itself, without a reply. An on-disk state machine then stores the
    /// entry's ID as it would a command's.
    ///
    /// # Errors
    /// Errors are handled as for [`StateMachine::apply`](super::StateMachine::apply).
    #[doc(hidden)]
    fn intercept(&mut self, entry: &Entry) -> Result<bool, BoxError>;

    /// Called at startup and after each batch.
    #[doc(hidden)]
    fn report(&self) -> Report;

    /// Returns the failure that halted the state machine, if any. Halting does not stop the node, and
    /// restoring a snapshot clears it.
    #[doc(hidden)]
    fn failure(&self) -> Option<&Arc<Failure>> {
        None
    }

    /// Starts an export, for state machines that verify exports more thoroughly than snapshots. With `None`
    /// (the default), the export is written like a snapshot.
    #[doc(hidden)]
    fn export(&self, _budget: &EncodingBudget) -> Option<WriteSnapshotFn> {
        None
    }
}

/// Limits the memory that the exports of many nodes use for encoded states. Each type of state has the whole budget.
/// Clones share it.
#[derive(Clone, Debug)]
pub struct EncodingBudget {
    bytes: usize,
    left: Arc<Mutex<BTreeMap<TypeId, usize>>>,
}

impl EncodingBudget {
    /// Creates a budget of `bytes`.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { bytes, left: Arc::default() }
    }

    /// Creates a budget that no state exhausts.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(usize::MAX)
    }

    /// Returns whether another state of the type `S` may be encoded.
    #[must_use]
    pub fn has_room<S: 'static>(&self) -> bool {
        *self.left.lock().get(&TypeId::of::<S>()).unwrap_or(&self.bytes) > 0
    }

    /// Records that a state of the type `S` was encoded.
    pub fn spend<S: 'static>(&self, bytes: usize) {
        let mut left = self.left.lock();
        let left = left.entry(TypeId::of::<S>()).or_insert(self.bytes);
        *left = left.saturating_sub(bytes);
    }

    /// Lifts the limit for states of the type `S`, because their clones cannot be written later.
    pub fn exempt<S: 'static>(&self) {
        self.left.lock().insert(TypeId::of::<S>(), usize::MAX);
    }
}

/// How the node treats the initial state, and commands before they are in the log.
#[derive(Default)]
pub struct Setup {
    /// Overrides the state machine's checks. Those functions have no `self`, so use this if the checks depend on the
    /// state machine instance.
    pub checks: Option<Checks>,
    /// If set, commands wait for room instead of being rejected as busy, and their clients take turns.
    pub client_of: Option<ClientOf>,
    /// The clock that a leader uses to timestamp commands, if the state machine measures time.
    pub clock: Option<LogClock>,
    /// Whether a new node restores the snapshot of its initial state at once, as a restart would, because snapshots may
    /// omit parts of the state.
    pub restores_initial_state: bool,
}

/// State machine information that the node reads after each batch.
#[derive(Clone, Copy, Default, Debug)]
pub struct Report {
    /// The [epoch](crate::leadership::FencingToken::epoch) of fencing tokens.
    pub epoch: u64,
    /// See `Replicated::time_until_deadline`.
    pub time_until_deadline: Option<Duration>,
}
