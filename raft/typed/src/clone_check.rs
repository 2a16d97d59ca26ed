//! Takes snapshots of a state that may share mutable data with its clones.
//!
//! A snapshot is written on another thread while commands continue. If the state shares data with its clone, as
//! through an `Arc<Mutex<_>>`, those commands would change the snapshot. A small state is therefore encoded before
//! the next command runs. That would take too long for a large state, so it is encoded from a clone. Once any clone
//! has been seen to change, large states are encoded before the next command too.
//!
//! A backup exports the states of all groups at once. [`Exportable`] limits the memory that their encodings take.

mod exportable;

use std::{
    any::type_name,
    io::{self, Read, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use quorate_consensus::WriteSnapshotFn;
use quorate_env::{
    logging::default_logger,
    util::{panics::panic_message, tap::Tap},
};
use quorate_node::internals::EncodingBudget;
use serde::Serialize;
use slog::{Logger, error};

pub use self::exportable::Exportable;
use crate::{
    EncodingError, Replicated,
    encoding::{
        Fingerprint, WriteError, fingerprint, full_sample, read_state, sample, state_to_vec, verify, write,
        write_verified,
    },
};

/// The problem and the remedy, for every check that finds a clone changing with its original.
pub const SHARED_DATA: &str = "clones of the state share mutable data, such as an `Arc<Mutex<_>>`, so commands must \
     wait while a snapshot is encoded; store the data directly, or in a persistent map";

/// The check ends once the states that it has cloned add up to this size. Unlike a time limit, this keeps
/// simulations reproducible.
const BUDGET_BYTES: usize = 32 << 10;

/// The size that a smaller state counts as, which limits the check to 128 commands.
const STATE_BYTES_MIN: usize = 256;

/// The size up to which a state is encoded on the state machine's thread, which takes a few milliseconds.
const SMALL_STATE_BYTES_MAX: usize = 1 << 20;

/// A small state has fewer elements, because each takes at least a byte.
const SMALL_STATE_ELEMENTS: u32 = 1 << 20;

/// Watches for a clone that changes with its original: during the first commands of a small state, and during each
/// snapshot. From then on, a state of any size is encoded on the state machine's thread.
#[derive(Clone, Default, Debug)]
pub(crate) struct CloneCheck {
    /// `None` stands for the default logger.
    logger: Option<Logger>,
    /// Shared between clones, so that rolling a state machine back does not repeat the error.
    progress: Arc<Progress>,
}

#[derive(Default, Debug)]
struct Progress {
    spent_bytes: AtomicUsize,
    has_found_shared_data: AtomicBool,
    /// Whether the last snapshot that was written or restored exceeded [`SMALL_STATE_BYTES_MAX`].
    is_large: AtomicBool,
}

/// An encoded state, and the fingerprint to verify it against.
struct Encoded<R> {
    bytes: Vec<u8>,
    fingerprint: Option<Fingerprint<R>>,
}

/// What is kept of a state, besides its clone, before it changes.
enum Kept<R> {
    Encoded(Encoded<R>),
    /// The [`full_sample`] of a small state that the budget has no room for. It proves that the clone has not changed.
    Sample(u64),
    /// The state is large, or cannot be encoded.
    Nothing,
}

/// The first thread to fill the slot wins. The state changes only after that, so the winner has seen no change.
type Slot<R> = OnceLock<Kept<R>>;

/// A clone from before a command, and its fingerprint.
struct Witness<R> {
    clone: R,
    before: Fingerprint<R>,
}

impl CloneCheck {
    /// Creates a check that reports to `logger`.
    pub(crate) fn new(logger: &Logger) -> Self {
        Self { logger: Some(logger.clone()), progress: Arc::default() }
    }

    /// Returns a function that writes the current `state`, or fails if it cannot do so faithfully.
    pub(crate) fn snapshot<R: Replicated>(&self, state: &R) -> WriteSnapshotFn {
        if self.has_found_shared_data() {
            let encoded = Encoded::new(state, usize::MAX);
            return Box::new(move |output| match &encoded {
                Ok(encoded) => encoded.write(output).map_err(|error| describe::<R>(error.into())),
                Err(error) => Err(describe::<R>(io::Error::other(error.clone()).into())),
            });
        }
        let slot = Arc::default();
        self.fill(&slot, state, &EncodingBudget::unlimited());
        self.write_later(state, slot)
    }

    /// Returns a function that writes the content of `slot`, or else a clone of `state`.
    fn write_later<R: Replicated>(&self, state: &R, slot: Arc<Slot<R>>) -> WriteSnapshotFn {
        let check = self.clone();
        let clone = state.clone();
        // On any other thread, the next command could come first, and its change would go unnoticed.
        let before = first_sample(&clone);
        Box::new(move |output| {
            let mut bytes = 0;
            let on_written = |written: &[u8]| {
                bytes += written.len() as u64;
                Ok(())
            };
            let output = &mut Tap { output, on_written };
            let kept = check.fill(&slot, &clone, &EncodingBudget::unlimited());
            let mut written = match kept {
                Kept::Encoded(encoded) => encoded.write(output).map_err(WriteError::Io),
                Kept::Sample(_) | Kept::Nothing if R::VERIFY_SNAPSHOTS => write_verified(&clone, output),
                Kept::Sample(_) | Kept::Nothing => write(&clone, output).map_err(WriteError::Io),
            };
            if written.is_ok() {
                check.note_size(bytes);
            }
            let has_changed = match (&written, kept) {
                (Ok(()), Kept::Sample(whole)) => has_changed_anywhere(&clone, *whole),
                (Ok(()), _) => before.is_some_and(|before| has_changed(&clone, before)),
                (Err(error), _) => matches!(error, WriteError::Changed),
            };
            if has_changed {
                check.on_shared_data::<R>();
                if !matches!(kept, Kept::Encoded(_)) {
                    written = Err(WriteError::Changed);
                }
            }
            written.map_err(describe::<R>)
        })
    }

    /// Fills `slot` unless it is full, and returns its content.
    fn fill<'a, R: Replicated>(&self, slot: &'a Slot<R>, state: &R, budget: &EncodingBudget) -> &'a Kept<R> {
        if let Some(kept) = slot.get() {
            return kept;
        }
        // Work outside the initializer, so that a command never waits for another thread.
        let kept = self.keep(state, budget).unwrap_or(Kept::Nothing);
        slot.get_or_init(|| kept)
    }

    fn keep<R: Replicated>(&self, state: &R, budget: &EncodingBudget) -> Option<Kept<R>> {
        if self.progress.is_large.load(Ordering::Relaxed) {
            return None;
        }
        // The state may have outgrown its last snapshot, so both ways have a limit.
        if !budget.has_room::<R>() {
            return attempt(|| full_sample(state, SMALL_STATE_ELEMENTS)).map(Kept::Sample);
        }
        let encoded = Encoded::new(state, SMALL_STATE_BYTES_MAX).ok()?;
        budget.spend::<R>(encoded.bytes.len());
        Some(Kept::Encoded(encoded))
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// The same as for [`read_state`].
    pub(crate) fn restore<R: Replicated>(&self, snapshot: &mut dyn Read) -> io::Result<R> {
        let mut counted = snapshot.take(u64::MAX);
        let state = read_state(&mut counted, R::REMOVED_FIELDS)?;
        self.note_size(u64::MAX - counted.limit());
        Ok(state)
    }

    fn note_size(&self, bytes: u64) {
        self.progress.is_large.store(bytes > SMALL_STATE_BYTES_MAX as u64, Ordering::Relaxed);
    }

    /// Calls `apply`, and logs an error if that changes a clone of `state`. If the application's `Clone` or
    /// `Serialize` fails, only the check ends.
    #[inline]
    pub(crate) fn run<R: Clone + Serialize, T>(&self, state: &mut R, apply: impl FnOnce(&mut R) -> T) -> T {
        if self.progress.spent_bytes.load(Ordering::Relaxed) >= BUDGET_BYTES {
            return apply(state);
        }
        // Clone for each command, because an earlier command may have created the shared data.
        let Some(witness) = self.witness_if_small(state) else {
            self.end();
            return apply(state);
        };
        let reply = apply(state);
        if witness.has_changed() {
            self.on_shared_data::<R>();
        }
        reply
    }

    fn witness_if_small<R: Clone + Serialize>(&self, state: &R) -> Option<Witness<R>> {
        let bytes = attempt(|| state_to_vec(state, BUDGET_BYTES).ok())?.len();
        self.progress.spent_bytes.fetch_add(bytes.max(STATE_BYTES_MIN), Ordering::Relaxed);
        Witness::of(state)
    }

    fn has_found_shared_data(&self) -> bool {
        self.progress.has_found_shared_data.load(Ordering::Relaxed)
    }

    fn on_shared_data<R>(&self) {
        self.end();
        if !self.progress.has_found_shared_data.swap(true, Ordering::Relaxed) {
            let logger = self.logger.clone().unwrap_or_else(default_logger);
            error!(logger, "a command changed a clone of {}: {SHARED_DATA}", type_name::<R>());
        }
    }

    fn end(&self) {
        self.progress.spent_bytes.store(BUDGET_BYTES, Ordering::Relaxed);
    }
}

impl<R: Clone + Serialize> Witness<R> {
    /// Returns `None` if the application's `Clone` or `Serialize` fails.
    fn of(state: &R) -> Option<Self> {
        attempt(|| {
            let clone = state.clone();
            Some(Self { before: fingerprint(&clone).ok()?, clone })
        })
    }

    /// Returns whether the clone has changed. A fingerprint that differs on every call does not count.
    fn has_changed(self) -> bool {
        let compare = move || {
            let after = fingerprint(&self.clone).ok()?;
            Some(after != self.before && after == fingerprint(&self.clone).ok()?)
        };
        attempt(compare) == Some(true)
    }
}

/// Calls the application's code, and returns `None` if it panics.
fn attempt<T>(call: impl FnOnce() -> Option<T>) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok()?
}

impl<R: Replicated> Encoded<R> {
    /// Fails early above `max_bytes`. A panic must fail only the snapshot, so it is returned as an error.
    fn new(state: &R, max_bytes: usize) -> Result<Self, EncodingError> {
        let encode = || {
            let bytes = state_to_vec(state, max_bytes)?;
            Ok(Self { bytes, fingerprint: R::VERIFY_SNAPSHOTS.then(|| fingerprint(state)).transpose()? })
        };
        catch_unwind(AssertUnwindSafe(encode)).unwrap_or_else(|panic| {
            Err(EncodingError::NotSerialized(format!("it panicked: {}", panic_message(&*panic)).into()))
        })
    }

    fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        match self.fingerprint {
            Some(original) => verify::<R>(original, output, |output| output.write_all(&self.bytes)),
            None => output.write_all(&self.bytes),
        }
    }
}

/// Returns the [`sample`] of `state`, unless its `Serialize` panics, or [`has_changed`] could not rely on it.
fn first_sample<R: Replicated>(state: &R) -> Option<u64> {
    let take = || attempt(|| sample(state).ok());
    let first = take();
    // Verification proves that the fingerprint is repeatable. Without it, the sample must be.
    if R::VERIFY_SNAPSHOTS || take() == first { first } else { None }
}

/// Returns whether `clone` has changed since it had the sample `before`.
fn has_changed(clone: &impl Serialize, before: u64) -> bool {
    if !sample(clone).is_ok_and(|after| after != before) {
        return false;
    }
    // A `Serialize` that collects into a new hash map gives another sample each time, but the same fingerprint.
    let whole = fingerprint(clone).ok();
    sample(clone).ok() == sample(clone).ok() || fingerprint(clone).ok() != whole
}

/// Like [`has_changed`], for a [`full_sample`]. A sample that differs on every call does not count.
fn has_changed_anywhere(clone: &impl Serialize, before: u64) -> bool {
    let after = full_sample(clone, SMALL_STATE_ELEMENTS);
    // `None` means that the clone has grown.
    after != Some(before) && after == full_sample(clone, SMALL_STATE_ELEMENTS)
}

fn describe<R>(error: WriteError) -> io::Error {
    match error {
        WriteError::Changed => {
            io::Error::other(format!("the state changed while it was being written: {SHARED_DATA}"))
        }
        WriteError::Io(error) => match error.downcast::<EncodingError>() {
            Ok(error) => {
                io::Error::other(format!("the state of type {} cannot be encoded: {error}", type_name::<R>()))
            }
            Err(error) => error,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        sync::Mutex,
    };

    use serde::Serializer;

    use super::*;

    /// Like serde's `rc` feature.
    #[derive(Default)]
    struct InArc<T>(Arc<T>);

    impl<T> Clone for InArc<T> {
        fn clone(&self) -> Self {
            Self(Arc::clone(&self.0))
        }
    }

    impl<T: Serialize> Serialize for InArc<T> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            T::serialize(&self.0, serializer)
        }
    }

    /// Returns whether the check is still running after ten commands.
    fn passes<R: Clone + Default + Serialize>(apply: impl Fn(&mut R, u8)) -> bool {
        let check = CloneCheck::new(&quorate_env::logging::discard());
        let mut state = R::default();
        for number in 0..10 {
            check.run(&mut state, |state| apply(state, number));
        }
        check.progress.spent_bytes.load(Ordering::Relaxed) < BUDGET_BYTES
    }

    #[test]
    fn sample_sees_the_start_and_length_of_a_large_collection_and_what_follows_it() {
        let state = |first, length, last| {
            let mut map: BTreeMap<u32, u8> = (0..length).map(|key| (key, 0)).collect();
            map.insert(0, first);
            sample(&(map, vec![0_u16; length as usize], last)).unwrap()
        };
        let samples = [state(0, 9_000, 0), state(1, 9_000, 0), state(0, 9_001, 0), state(0, 9_000, 1)];
        assert_eq!(BTreeSet::from(samples).len(), 4);
        assert_eq!(state(0, 9_000, 0), samples[0]);
    }

    #[test]
    fn copy_on_write_passes_but_a_shared_mutex_does_not() {
        assert!(passes(|map: &mut rpds::HashTrieMapSync<u8, u8>, number| map.insert_mut(number % 3, number)));
        assert!(passes(|list: &mut InArc<Vec<u8>>, number| Arc::make_mut(&mut list.0).push(number)));
        assert!(!passes(|list: &mut InArc<Mutex<Vec<u8>>>, number| list.0.lock().unwrap().push(number)));
    }
}
