//! Shows other threads what a state machine is doing, even while it blocks its own.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::runtime::driver::call_times::TimedCall;

/// The number of bits for the kind of the call.
const KIND_BITS: u32 = 3;

/// The number of calls so far, followed by the kind of the current one plus 1, or by 0 if there is none. Only the applier
/// changes it.
#[derive(Default)]
pub(crate) struct Activity(AtomicU64);

impl Activity {
    pub(super) fn begin(&self, call: TimedCall) {
        let count = (self.0.load(Ordering::Relaxed) >> KIND_BITS) + 1;
        self.0.store(count << KIND_BITS | (call as u64 + 1), Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) >> KIND_BITS << KIND_BITS, Ordering::Relaxed);
    }

    /// Returns the current call and its number.
    pub(crate) fn current(&self) -> Option<(TimedCall, u64)> {
        let bits = self.0.load(Ordering::Relaxed);
        let call = TimedCall::ALL.into_iter().find(|call| *call as u64 + 1 == bits % (1 << KIND_BITS))?;
        Some((call, bits >> KIND_BITS))
    }
}
