//! Holds a user's in-memory state machine inside the ledger, and passes each call on to it.

use std::{any::Any, time::Duration};

use bytes::Bytes;
use quorate::state::Digest;
use serde::{Deserialize, Serialize};

use super::{
    Replica,
    comparison::{self, Cause, Progress},
    extreme_arguments::try_extreme_arguments,
    input::Input,
    releases,
    snapshot_check::{TakenStep, check_unchanged},
};
use crate::{
    commands::View,
    typed::{AnyState, Initial},
    violation::fail,
};

/// One replica of a user's in-memory state machine. Its [versions](releases) are activated together with the
/// ledger's.
#[derive(Serialize, Deserialize)]
#[serde(from = "(usize, Bytes)", into = "(usize, Bytes)")]
pub(crate) struct UserState {
    group: usize,
    state: Box<dyn AnyState>,
    /// The bytes that the state was decoded from, kept until the state changes. A server verifies that a
    /// snapshot re-encodes identically. These bytes are opaque to it, so a different `HashMap` order would
    /// fail that check.
    decoded_from: Option<Bytes>,
}

impl UserState {
    /// Returns the initial state of a group, if it has a workload.
    pub(crate) fn new(group: usize) -> Option<Self> {
        let Initial::InMemory(mut state) = releases::initial_state(group)? else { return None };
        for version in releases::versions(group, 1) {
            state.begin_version(version);
        }
        Some(Self { group, state, decoded_from: None })
    }

    pub(crate) fn apply(&mut self, view: &View, command: &Bytes) -> Bytes {
        try_extreme_arguments(self.group, &*self.state, command);
        let reply = self.step(Input::Command(command), |replica| replica.reach(view, view.time));
        let reply = reply.unwrap_or_default();
        releases::compare_reply(self.group, view, command, &reply);
        releases::check_snapshot(self.group, view, &*self.state);
        reply
    }

    pub(crate) fn query(&self, query: &Bytes) -> Bytes {
        // Clone, because `step` needs mutable access even for a query.
        self.clone().step(Input::Query(query), |_| true).unwrap_or_default()
    }

    pub(crate) fn begin_version(&mut self, of_ledger: u32) {
        for version in releases::versions(self.group, of_ledger) {
            self.step(Input::Version(version), |_| true);
        }
    }

    pub(crate) fn begin_epoch(&mut self, epoch: u64) {
        self.step(Input::Epoch(epoch), |_| true);
    }

    /// Advances the state machine's time by `passed`, to `clock`. `view` identifies the commands applied so far.
    pub(crate) fn advance_time(&mut self, view: &View, clock: Duration, passed: Duration) {
        self.step(Input::Time(passed), |replica| replica.reach(view, clock));
    }

    /// Passes `input` to the state machine, and checks the workload's invariant. If `is_new` returns true, also
    /// replays the step on a copy restored from a snapshot. Callers use `is_new` to skip that check for steps
    /// that another replica has already taken.
    fn step(&mut self, input: Input<'_>, is_new: impl FnOnce(&Replica) -> bool) -> Option<Bytes> {
        self.decoded_from = None;
        let state = &mut *self.state;
        let Some(replica) = Replica::new(self.group) else { return input.give_to(state) };
        let before = if is_new(&replica) { Some(state.boxed_clone()) } else { None };
        let digest = before.as_ref().and_then(|before| before.full_digest());
        replica.begin_step(input, before.is_some(), || Some(state.encode()));
        let reply = input.give_to(state);
        replica.end_step(input, reply.as_ref(), || Some(state.encode()));
        replica.note(input, reply.as_ref());
        // Check this first, because shared data can make any other check fail.
        if let Some(before) = &before {
            replica.context.report(self.group, check_unchanged(&**before, digest.as_ref()));
        }
        replica.check(state.as_any());
        if let Some(before) = &before {
            let workload = &*replica.workload;
            let step = TakenStep { workload, before: &**before, input, after: state, reply: reply.as_ref() };
            replica.context.report(self.group, step.check());
        }
        reply
    }

    pub(crate) fn time_until_deadline(&self) -> Option<Duration> {
        self.state.time_until_deadline()
    }

    pub(crate) fn as_any(&self) -> &dyn Any {
        self.state.as_any()
    }

    pub(crate) fn digest(&self) -> Option<Digest> {
        self.state.digest()
    }

    /// Compares this state with the other replicas' states at the same `progress`.
    pub(crate) fn compare(&self, progress: Progress<'_>, cause: Cause<'_>) {
        comparison::compare(self.group, progress, cause, || self.digest(), || Some(self.state.encode()));
    }
}

impl Clone for UserState {
    fn clone(&self) -> Self {
        Self { group: self.group, state: self.state.boxed_clone(), decoded_from: self.decoded_from.clone() }
    }
}

impl From<UserState> for (usize, Bytes) {
    fn from(user: UserState) -> Self {
        (user.group, user.decoded_from.unwrap_or_else(|| user.state.encode()))
    }
}

impl From<(usize, Bytes)> for UserState {
    fn from((group, bytes): (usize, Bytes)) -> Self {
        let mut user = Self::new(group).unwrap_or_else(|| fail("this group has no workload"));
        user.state.restore(&bytes).unwrap_or_else(|error| fail(&format!("cannot load a snapshot: {error}")));
        Self { decoded_from: Some(bytes), ..user }
    }
}
