//! The state machine that contains a replicated type.

use std::{
    any::type_name,
    io::{
        Read, {self},
    },
};

use bytes::Bytes;

use super::{
    Replicated,
    encoding::{EncodingError, decode_command, decode_new_command, read, write, write_verified},
};
use crate::{
    consensus::{LogIndex, WriteSnapshotFn},
    internals::call,
    state_machine::{RestoreError, StateMachine, UnknownCommand},
};

/// The [`StateMachine`] of a [`Replicated`] type: see [the module](super).
///
/// A query is a closure that reads the state on the state machine's thread, and passes on its result itself. If it panics, the
/// state machine continues.
///
/// ```
/// # use quorate_node::{Handle, Replicated, typed::Typed};
/// # fn example<R: Replicated>(handle: &Handle<Typed<R>>, count: impl Fn(&R) -> usize + Send + 'static) {
/// let (sender, receiver) = std::sync::mpsc::channel();
/// let ticket = handle.query(Box::new(move |state| drop(sender.send(count(state)))));
/// # drop((ticket, receiver));
/// # }
/// ```
#[derive(Default, Debug)]
pub struct Typed<R> {
    state: R,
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

    #[doc(hidden)]
    pub const fn state_mut(&mut self) -> &mut R {
        &mut self.state
    }
}

impl<R: Replicated> StateMachine for Typed<R> {
    type Response = R::Reply;
    type Query = Box<dyn FnOnce(&R) + Send>;
    type Answer = ();

    /// Nodes do not call this, but `try_apply`.
    #[expect(clippy::panic, reason = "`apply` has no other way to say that it cannot")]
    fn apply(&mut self, index: LogIndex, command: &Bytes) -> Self::Response {
        self.try_apply(index, command).unwrap_or_else(|error| panic!("{error}"))
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_new_command::<R::Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn try_apply(&mut self, _index: LogIndex, command: &Bytes) -> Result<Self::Response, UnknownCommand> {
        let command = decode_command(command).map_err(UnknownCommand::new)?;
        Ok(self.state.apply(command))
    }

    fn query(&self, query: Self::Query) {
        call(query, &self.state);
    }

    fn snapshot(&self) -> WriteSnapshotFn {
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
