//! Hooks beyond [`StateMachine`](super::StateMachine) for `Server` and `Typed`. Both
//! use them to measure log time, and a server also uses them to **halt** a replica whose state machine has
//! failed.
//!
//! A node with a halted state machine skips committed entries but counts them as applied, so it keeps
//! replicating, voting and processing membership changes. It takes no snapshots, so the log retains the
//! entries for the next start.

use std::{
    any::TypeId,
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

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

/// Limits what the exports of many nodes encode on their state machines' threads, where commands wait meanwhile. Clones
/// share the budget.
#[derive(Clone, Debug)]
pub struct EncodingBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    /// The bytes that are left for states that turn out to be small enough.
    useful: AtomicUsize,
    /// The bytes that are left for failed attempts. They count apart, so that large states do not crowd out small ones.
    wasted: AtomicUsize,
    /// The limit for each attempt once `wasted` is used up.
    share: usize,
    /// The types of state that the budget does not limit.
    exempt: Mutex<BTreeSet<TypeId>>,
}

impl EncodingBudget {
    /// Creates a budget of `bytes` for this number of exports.
    #[must_use]
    pub fn new(bytes: usize, exports: usize) -> Self {
        Self(Arc::new(BudgetState {
            useful: bytes.into(),
            wasted: bytes.into(),
            share: bytes / exports.max(1),
            exempt: Mutex::default(),
        }))
    }

    /// Creates a budget that no state exhausts.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(usize::MAX, 1)
    }

    /// Lifts the limit for states of the type `S`, because their clones cannot be written later.
    pub fn exempt<S: 'static>(&self) {
        self.0.exempt.lock().insert(TypeId::of::<S>());
    }

    /// Calls `encode` for a state of the type `S` with a size limit of at most `max_bytes`, unless the budget is used up.
    /// It returns its result and that result's size, or `None` if the state does not fit.
    pub fn encode<S: 'static, T>(
        &self,
        max_bytes: usize,
        encode: impl FnOnce(usize) -> Option<(T, usize)>,
    ) -> Option<T> {
        let BudgetState { useful, wasted, share, exempt } = &*self.0;
        if exempt.lock().contains(&TypeId::of::<S>()) {
            return encode(max_bytes).map(|(encoded, _)| encoded);
        }
        if useful.load(Relaxed) == 0 {
            return None;
        }
        let max_bytes = if wasted.load(Relaxed) == 0 { max_bytes.min(*share) } else { max_bytes };
        let Some((encoded, bytes)) = encode(max_bytes) else {
            wasted.update(Relaxed, Relaxed, |left| left.saturating_sub(max_bytes));
            return None;
        };
        useful.update(Relaxed, Relaxed, |left| left.saturating_sub(bytes));
        Some(encoded)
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
