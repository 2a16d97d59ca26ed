//! Takes snapshots of a state from clones of it, unless it shares mutable data with them.

use std::{
    any::type_name,
    io::{self, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use quorate_consensus::WriteSnapshotFn;
use quorate_env::{logging::default_logger, util::panics::panic_message};
use serde::Serialize;
use slog::{Logger, error};

use crate::{
    EncodingError, Replicated,
    encoding::{Fingerprint, WriteError, encoded_size, fingerprint, sample, write, write_verified},
};

/// The problem and the remedy, for every check that finds a clone changing with its original.
pub const SHARED_DATA: &str = "clones of the state share mutable data, such as an `Arc<Mutex<_>>`, so commands must \
     wait while a snapshot is encoded; store the data directly, or in a persistent map";

/// The check ends once the states that it has cloned add up to this size. Unlike a time limit, this keeps
/// simulations reproducible.
const BUDGET_BYTES: usize = 32 << 10;

/// The size that a smaller state counts as, which limits the check to 128 commands.
const STATE_BYTES_MIN: usize = 256;

/// Watches for a clone that changes with its original: during the first commands of a small state, and during each
/// snapshot. From then on, snapshots are encoded on the state machine's thread, where no command can change them.
#[derive(Clone, Default, Debug)]
pub struct CloneCheck {
    /// `None` stands for the default logger.
    logger: Option<Logger>,
    /// Shared between clones, so that rolling a state machine back does not repeat the error.
    progress: Arc<Progress>,
}

#[derive(Default, Debug)]
struct Progress {
    spent_bytes: AtomicUsize,
    has_found_shared_data: AtomicBool,
}

impl CloneCheck {
    /// Creates a check that reports to `logger`.
    #[must_use]
    pub fn new(logger: &Logger) -> Self {
        Self { logger: Some(logger.clone()), progress: Arc::default() }
    }

    /// Returns a function that writes the current `state`, or fails if it cannot do so faithfully.
    pub fn snapshot<R: Replicated>(&self, state: &R) -> WriteSnapshotFn {
        if self.progress.has_found_shared_data.load(Ordering::Relaxed) {
            let encoded = encode_state(state);
            return Box::new(move |output| match &encoded {
                Ok(bytes) => output.write_all(bytes),
                Err(message) => Err(io::Error::other(message.clone())),
            });
        }
        let check = self.clone();
        let clone = state.clone();
        let before = stable_sample(&clone);
        Box::new(move |output| {
            let mut written = write_state(&clone, output);
            if let Some(before) = before
                && sample(&clone).is_ok_and(|after| after != before)
            {
                written = Err(WriteError::Changed);
            }
            if matches!(written, Err(WriteError::Changed)) {
                check.on_shared_data::<R>();
            }
            written.map_err(describe::<R>)
        })
    }

    /// Calls `apply`, and logs an error if that changes a clone of `state`. If the application's `Clone` or
    /// `Serialize` fails, only the check ends.
    #[inline]
    pub fn run<R: Clone + Serialize, T>(&self, state: &mut R, apply: impl FnOnce(&mut R) -> T) -> T {
        if self.progress.spent_bytes.load(Ordering::Relaxed) >= BUDGET_BYTES {
            return apply(state);
        }
        // Clone for each command, because an earlier command may have created the shared data.
        let Ok(Some((clone, before))) = catch_unwind(AssertUnwindSafe(|| self.clone_if_small(state))) else {
            self.end();
            return apply(state);
        };
        let reply = apply(state);
        match catch_unwind(AssertUnwindSafe(move || fingerprint(&clone))) {
            Ok(Ok(after)) if after == before => {}
            Ok(Ok(_)) => self.on_shared_data::<R>(),
            Ok(Err(_)) | Err(_) => self.end(),
        }
        reply
    }

    /// Returns a clone of `state` and its fingerprint, unless the state is too large or cannot be serialized.
    fn clone_if_small<R: Clone + Serialize>(&self, state: &R) -> Option<(R, Fingerprint<R>)> {
        let bytes = encoded_size(state, BUDGET_BYTES).ok()?;
        self.progress.spent_bytes.fetch_add(bytes.max(STATE_BYTES_MIN), Ordering::Relaxed);
        let clone = state.clone();
        let fingerprint = fingerprint(&clone).ok()?;
        Some((clone, fingerprint))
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

/// Returns the [`sample`] of `state`, unless its `Serialize` panics or does not give the same result twice.
fn stable_sample(state: &impl Serialize) -> Option<u64> {
    let [first, second] = catch_unwind(AssertUnwindSafe(|| [sample(state).ok(), sample(state).ok()])).ok()?;
    if first == second { first } else { None }
}

/// Returns the encoded state, or why there is none. A panic must fail only the snapshot.
fn encode_state<R: Replicated>(state: &R) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    match catch_unwind(AssertUnwindSafe(|| write_state(state, &mut bytes))) {
        Ok(Ok(())) => Ok(bytes),
        Ok(Err(error)) => Err(describe::<R>(error).to_string()),
        Err(panic) => Err(format!("encoding the state panicked: {}", panic_message(&*panic))),
    }
}

fn write_state<R: Replicated>(state: &R, output: &mut dyn Write) -> Result<(), WriteError> {
    if R::VERIFY_SNAPSHOTS { write_verified(state, output) } else { Ok(write(state, output)?) }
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
