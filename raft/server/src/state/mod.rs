//! State machines built from serde types, either in memory ([`Replicated`]) or in a database
//! ([`OnDiskStateMachine`]).
//!
//! [`node::typed`](crate::node::typed) describes which types can be encoded, how they may evolve, and how to
//! handle a large state.

pub(crate) mod erased;
mod initial;
pub(crate) mod on_disk;
mod state_dir;
#[cfg(test)]
mod tests;

pub use self::{
    erased::State,
    on_disk::{Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine, SnapshotFile},
};
pub(crate) use self::{
    erased::UserState,
    initial::{InitialState, StartArgument},
    on_disk::RECOVER_AGAIN,
    state_dir::{StateDir, StateDirs},
};
pub(crate) use crate::node::typed::internals::{
    SeenAnswer, decode_forwarded_command, decode_query, encode_answer, encode_query, encode_within,
    write_and_verify,
};
pub use crate::node::{
    SyncFn,
    typed::{
        Digest, EncodingError, Replicated, Typed, decode, decode_command, decode_new_command, encode,
        encode_new_command,
    },
};
