//! Detects in debug builds that a state shares mutable data with its clones.

use std::{
    any::type_name,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use quorate_env::logging::default_logger;
use serde::Serialize;
use slog::{Logger, error};

use crate::encoding::{Fingerprint, encoded_size, fingerprint};

/// The problem and the remedy, for every check that finds a clone changing with its original.
pub const SHARED_DATA: &str = "clones of the state share mutable data, such as an `Arc<Mutex<_>>`, so a snapshot can \
     include later commands, which are then applied twice; store the data directly, or in a persistent map";

/// The check ends once the states that it has cloned add up to this size. Unlike a time limit, this keeps
/// simulations reproducible.
const BUDGET_BYTES: usize = 32 << 10;

/// The size that a smaller state counts as, which limits the check to 128 commands.
const STATE_BYTES_MIN: usize = 256;

/// Checks that the first commands of a small state do not change a clone of it.
#[derive(Clone, Default, Debug)]
pub struct CloneCheck {
    /// `None` stands for the default logger.
    logger: Option<Logger>,
    /// Shared between clones, so that rolling a state machine back does not repeat the error.
    spent_bytes: Arc<AtomicUsize>,
}

impl CloneCheck {
    /// Creates a check that reports to `logger`.
    #[must_use]
    pub fn new(logger: &Logger) -> Self {
        Self { logger: Some(logger.clone()), spent_bytes: Arc::default() }
    }

    /// Calls `apply`, and logs an error if that changes a clone of `state`. If the application's `Clone` or
    /// `Serialize` fails, only the check ends.
    #[inline]
    pub fn run<R: Clone + Serialize, T>(&self, state: &mut R, apply: impl FnOnce(&mut R) -> T) -> T {
        if !cfg!(debug_assertions) || self.spent_bytes.load(Ordering::Relaxed) >= BUDGET_BYTES {
            return apply(state);
        }
        // Clone for each command, because an earlier command may have created the shared data.
        let Ok(Some((clone, before))) = catch_unwind(AssertUnwindSafe(|| self.sample(state))) else {
            self.end();
            return apply(state);
        };
        let reply = apply(state);
        match catch_unwind(AssertUnwindSafe(move || fingerprint(&clone))) {
            Ok(Ok(after)) if after == before => {}
            Ok(Ok(_)) => {
                let logger = self.logger.clone().unwrap_or_else(default_logger);
                error!(logger, "a command changed a clone of {}: {SHARED_DATA}", type_name::<R>());
                self.end();
            }
            Ok(Err(_)) | Err(_) => self.end(),
        }
        reply
    }

    /// Returns a clone of `state` and its fingerprint, unless the state is too large or cannot be serialized.
    fn sample<R: Clone + Serialize>(&self, state: &R) -> Option<(R, Fingerprint<R>)> {
        let bytes = encoded_size(state, BUDGET_BYTES).ok()?;
        self.spent_bytes.fetch_add(bytes.max(STATE_BYTES_MIN), Ordering::Relaxed);
        let clone = state.clone();
        let fingerprint = fingerprint(&clone).ok()?;
        Some((clone, fingerprint))
    }

    fn end(&self) {
        self.spent_bytes.store(BUDGET_BYTES, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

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
        check.spent_bytes.load(Ordering::Relaxed) < BUDGET_BYTES
    }

    #[test]
    fn copy_on_write_passes_but_a_shared_mutex_does_not() {
        assert!(passes(|map: &mut rpds::HashTrieMapSync<u8, u8>, number| map.insert_mut(number % 3, number)));
        assert!(passes(|list: &mut InArc<Vec<u8>>, number| Arc::make_mut(&mut list.0).push(number)));
        let is_passed =
            passes(|list: &mut InArc<Mutex<Vec<u8>>>, number| list.0.lock().unwrap().push(number));
        assert_eq!(is_passed, !cfg!(debug_assertions));
    }
}
