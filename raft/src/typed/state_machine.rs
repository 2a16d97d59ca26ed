//! The state machine that contains a replicated type.

use std::{
    any::type_name,
    io::{self, Read},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Replicated,
    encoding::{
        EncodingError, append, decode, decode_command, decode_new_command, read, write, write_verified,
    },
};
use crate::{
    consensus::{LogIndex, SnapshotWriter},
    runtime::call,
    sessions::StoredResponse,
    state_machine::{ApplyError, RestoreError, StateError, StateMachine, UnknownCommand, response_of},
};

/// The [`StateMachine`] of a [`Replicated`] type: see [the module](super).
#[derive(Default, Debug)]
pub struct Typed<R> {
    state: R,
}

/// A reply of [`Replicated::apply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stored<T>(pub T);

/// A closure that reads the state on the state machine's thread.
///
/// The closure must pass on its result itself:
///
/// ```
/// # use quorate::{Handle, Replicated, typed::{Query, Typed}};
/// # fn example<R: Replicated>(handle: &Handle<Typed<R>>, count: impl Fn(&R) -> usize + Send + 'static) {
/// let (sender, receiver) = std::sync::mpsc::channel();
/// let ticket = handle.query(Query::new(move |state| drop(sender.send(count(state)))));
/// # drop((ticket, receiver));
/// # }
/// ```
///
/// If the closure panics, only the closure ends, and the state machine continues.
pub struct Query<R>(pub(super) Box<dyn FnOnce(&R) + Send>);

impl<R> Query<R> {
    /// Creates a query that calls `read` with the state.
    pub fn new(read: impl FnOnce(&R) + Send + 'static) -> Self {
        Self(Box::new(read))
    }
}

impl<R: Replicated> Typed<R> {
    /// Creates a state machine that begins with `state`, which must be the same on all nodes.
    #[must_use]
    pub fn new(state: R) -> Self {
        Self { state }
    }

    /// Returns the state, as far as this node has applied the log.
    #[must_use]
    pub fn state(&self) -> &R {
        &self.state
    }

    pub(super) fn begin_epoch(&mut self, epoch: u64) {
        self.state.begin_epoch(epoch);
    }

    pub(super) fn begin_version(&mut self, version: u32) {
        self.state.begin_version(version);
    }
}

impl<R: Replicated> StateMachine for Typed<R> {
    type Response = Stored<R::Reply>;
    type Query = Query<R>;
    /// The closure of the query passes on its result itself.
    type Answer = ();

    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        response_of(self.try_apply(index, command))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_new_command::<R::Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn try_apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Self::Response, ApplyError> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        Ok(Stored(self.state.apply(command)))
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), StateError> {
        self.state.advance_time(passed);
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.state.next_deadline()
    }

    fn query(&self, query: Query<R>) {
        call(query.0, &self.state);
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.state.clone();
        Box::new(move |output| {
            let written =
                if R::VERIFY_SNAPSHOTS { write_verified(&state, output) } else { write(&state, output) };
            written.map_err(|error| match error.downcast::<EncodingError>() {
                Ok(error) => {
                    io::Error::other(format!("the state, a {}, cannot be encoded: {error}", type_name::<R>()))
                }
                Err(error) => error,
            })
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), RestoreError> {
        self.state = read(snapshot).map_err(RestoreError::new)?;
        Ok(())
    }
}

impl<T> StoredResponse for Stored<T>
where
    T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn encode(&self, out: &mut Vec<u8>) {
        // This panic ends only the snapshot that is being written. The node continues without it, and keeps its log.
        // Servers do not call this method: they store the error instead of the reply.
        assert_eq!(append(&self.0, out), Ok(()), "a reply cannot be encoded");
    }

    fn decode(bytes: Bytes) -> Result<Self, RestoreError> {
        decode(&bytes).map(Self).map_err(RestoreError::new)
    }
}
