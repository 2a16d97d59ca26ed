//! The trait of all states that a server can replicate, in memory or on disk.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    DatabaseError, Replicated,
    encoding::{Digest, EncodingError, decode, encode_within},
    place::Place,
    state_machine::{Query, Stored, Typed},
};
use crate::state_machine::{StateError, StateMachine};

/// The state of a [`Server`](crate::Server), a [`Group`](crate::Group) or a [`Client`](crate::Client):
/// a [`Replicated`] type, or [`OnDisk`](super::OnDisk).
///
/// Do not implement this trait yourself. Every type that implements [`Replicated`] implements it too.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a state that servers can replicate",
    label = "this type does not implement `Replicated`",
    note = "implement `quorate::Replicated` for `{Self}`"
)]
pub trait State: Clone + Send + 'static {
    /// The commands that change the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, which its sender receives.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The type that closures read: the [`Replicated`] type itself, or the
    /// [view](super::OnDiskStateMachine::View) of a state on disk.
    type View: Send + 'static;
    /// The state machine that contains the state.
    #[doc(hidden)]
    type Machine: MachineOf<Self>;
    /// The latest version of the state that this program knows: see [`Replicated::VERSION`].
    const VERSION: u32;

    /// Returns the version of the state that introduced this command: see [`Replicated::introduced_in`].
    fn introduced_in(command: &Self::Command) -> u32;

    /// Answers a command that only reads the state: see [`Replicated::query`].
    ///
    /// # Errors
    /// If the database of a state on disk has failed.
    fn query(view: &Self::View, command: &Self::Command) -> Result<Option<Self::Reply>, DatabaseError>;

    /// Returns the digest by which replicas are compared: see [`Replicated::digest`].
    ///
    /// # Errors
    /// If the database of a state on disk has failed.
    fn digest(view: &Self::View) -> Result<Option<Digest>, DatabaseError>;
}

/// The state machine that contains a [`State`].
#[doc(hidden)]
pub trait MachineOf<R: State>:
    Sized + StateMachine<Response = Stored<R::Reply>, Query = Query<R::View>, Answer = ()>
{
    /// Whether the state is in a database.
    const IS_ON_DISK: bool;

    /// Creates the state machine with `state`, which must be the same on all nodes. A durable state is stored in
    /// `place`.
    fn begin(state: R, place: Place) -> Result<Self, StateError>;

    /// Returns a view that another thread can read while further commands are applied. A state in memory is cloned. A
    /// state on disk shows its last commit.
    fn view(&self) -> Result<R::View, DatabaseError>;

    /// Returns the state itself, if it is in memory.
    fn borrow_view(&self) -> Option<&R::View>;

    /// See [`Replicated::begin_epoch`].
    fn begin_epoch(&mut self, epoch: u64);

    /// Switches to a new version of the state: see [`Replicated::begin_version`].
    fn begin_version(&mut self, version: u32) -> Result<(), StateError>;

    /// Drops the state, which may be half changed, and begins again with `state`. A durable state is opened again, and is
    /// then that of its last commit.
    fn reset(&mut self, state: R) -> Result<(), StateError>;

    /// Encodes the whole state, for a server that has no replica and wants to read it.
    fn encode_view(view: &R::View, max_bytes: usize) -> Result<Bytes, EncodingError>;

    /// Decodes a state that another server has encoded.
    fn decode_view(bytes: &[u8]) -> Result<R::View, EncodingError>;
}

impl<R: Replicated> State for R {
    type Command = R::Command;
    type Reply = R::Reply;
    type View = R;
    type Machine = Typed<R>;
    const VERSION: u32 = R::VERSION;

    fn introduced_in(command: &R::Command) -> u32 {
        R::introduced_in(command)
    }

    fn query(view: &R, command: &R::Command) -> Result<Option<R::Reply>, DatabaseError> {
        Ok(Replicated::query(view, command))
    }

    fn digest(view: &R) -> Result<Option<Digest>, DatabaseError> {
        Ok(Replicated::digest(view))
    }
}

impl<R: Replicated> MachineOf<R> for Typed<R> {
    const IS_ON_DISK: bool = false;

    /// The state is in memory, so it does not use the directory.
    fn begin(state: R, _place: Place) -> Result<Self, StateError> {
        Ok(Self::new(state))
    }

    fn view(&self) -> Result<R, DatabaseError> {
        Ok(self.state().clone())
    }

    fn borrow_view(&self) -> Option<&R> {
        Some(self.state())
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.begin_epoch(epoch);
    }

    fn begin_version(&mut self, version: u32) -> Result<(), StateError> {
        self.begin_version(version);
        Ok(())
    }

    fn reset(&mut self, state: R) -> Result<(), StateError> {
        *self = Self::new(state);
        Ok(())
    }

    fn encode_view(view: &R, max_bytes: usize) -> Result<Bytes, EncodingError> {
        encode_within::<R>(view, max_bytes)
    }

    fn decode_view(bytes: &[u8]) -> Result<R, EncodingError> {
        decode(bytes)
    }
}
