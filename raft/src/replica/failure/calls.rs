//! Decides before each call to the user's state whether it is made, and remembers which one is in progress.

use crate::{
    data_dir::{AbortTracker, GroupSkips},
    metadata::{Call, Method, SystemState},
    runtime::Failure,
    state_machine::StateError,
};

/// The calls of one replica to the user's state.
#[derive(Default)]
pub(in crate::replica) struct Calls {
    /// The entry that is being applied.
    index: u64,
    /// The last method that was called for this entry, unless its changes are committed.
    method: Option<Method>,
    /// Whether that call, or the commit of its changes, has begun and not succeeded.
    is_open: bool,
    /// Whether the state must not be used.
    pub(in crate::replica) is_halted: bool,
    /// `None` in most replicas, where every call is simply made.
    exceptions: Option<Box<Exceptions>>,
}

#[derive(Default)]
struct Exceptions {
    skips: GroupSkips,
    /// `None` when the replica has applied the entries that it had at its start.
    tracker: Option<AbortTracker>,
    /// The call that has ended the process several times.
    aborts: Option<Call>,
}

impl Calls {
    pub(super) fn begin_entry(&mut self, index: u64) {
        (self.index, self.method, self.is_open) = (index, None, false);
    }

    /// Returns whether to call `method` for the current entry. If the call is skipped, records that in `state`.
    ///
    /// # Errors
    /// If the replica must halt instead. [`refusal`](Self::refusal) then says why.
    pub(in crate::replica) fn begin(
        &mut self,
        method: Method,
        state: &mut SystemState,
    ) -> Result<bool, StateError> {
        if state.suspended.contains(method) {
            return Ok(false);
        }
        let call = Call { index: self.index, method };
        if self.exceptions.as_ref().is_some_and(|exceptions| exceptions.skips.decided.contains(&call)) {
            state.skip(call);
            return Ok(false);
        }
        (self.method, self.is_open) = (Some(method), true);
        let Some(exceptions) = &mut self.exceptions else { return Ok(true) };
        if exceptions.refusal(call).is_none()
            && exceptions.tracker.as_mut().is_some_and(|tracker| !tracker.begin(call))
        {
            exceptions.aborts = Some(call);
        }
        exceptions.refusal(call).map_or(Ok(true), |(_, message)| Err(StateError::new(message)))
    }

    /// Records that the changes of the last call are being committed. A database may find only now that they are wrong.
    pub(in crate::replica) fn begin_commit(&mut self) {
        self.is_open = true;
    }

    /// Records that the commit has succeeded. If a later one fails, no call is to blame.
    pub(in crate::replica) fn end_commit(&mut self) {
        self.method = None;
    }

    /// Records that the call has succeeded.
    pub(in crate::replica) fn end(&mut self) {
        self.is_open = false;
    }

    /// Returns the call that has begun and not succeeded, if there is one.
    pub(super) fn failed(&self) -> Option<Call> {
        self.method.filter(|_| self.is_open).map(|method| Call { index: self.index, method })
    }

    /// If `call` must not be made, returns the cause and the message of the failure.
    pub(super) fn refusal(&self, call: Call) -> Option<(&'static str, String)> {
        self.exceptions.as_ref()?.refusal(call)
    }

    pub(super) fn has_promise(&self) -> bool {
        self.exceptions.as_ref().is_some_and(|exceptions| exceptions.skips.promise.is_some())
    }

    /// Returns a call up to `index` that the group has skipped, and `state` has not.
    pub(super) fn made_although_skipped(&self, state: &SystemState, index: u64) -> Option<Call> {
        let mut decided = self.exceptions.as_ref()?.skips.decided.iter().copied();
        decided.find(|call| call.index <= index && !state.skipped.contains(call))
    }

    pub(super) fn set_skips(&mut self, skips: GroupSkips) {
        if self.exceptions.is_some() || skips != GroupSkips::default() {
            self.exceptions.get_or_insert_default().skips = skips;
        }
    }

    pub(super) fn track_aborts(&mut self, tracker: AbortTracker) {
        self.exceptions.get_or_insert_default().tracker = Some(tracker);
    }

    /// Records that all calls for the log up to `last` have returned.
    pub(super) fn end_batch(&mut self, last: u64) {
        let Some(exceptions) = &mut self.exceptions else { return };
        exceptions.tracker.iter_mut().for_each(AbortTracker::end_batch);
        // A replica that is halted may still have to apply these entries.
        exceptions.tracker.take_if(|tracker| tracker.until <= last && !self.is_halted);
        let Exceptions { skips, tracker, aborts } = &**exceptions;
        if tracker.is_none() && aborts.is_none() && *skips == GroupSkips::default() {
            self.exceptions = None;
        }
    }
}

impl Exceptions {
    fn refusal(&self, call: Call) -> Option<(&'static str, String)> {
        if let Some(promise) = self.skips.promise.filter(|promise| promise.call == call) {
            let message =
                format!("it has promised to wait until entry {} says whether to skip {call}", promise.at);
            return Some((Failure::PROMISE, message));
        }
        let message = "the process has ended during this call several times";
        (self.aborts == Some(call)).then(|| (Failure::ABORT, message.to_owned()))
    }
}
